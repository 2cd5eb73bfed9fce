# SPDX-License-Identifier: Apache-2.0
"""The clouds that operators run: each series of OpenStack, and Debian's own.

The shard ``releases`` of ``make test-long`` runs these tests.
``doc/source/operator/releases.rst`` has the table of results.
"""
