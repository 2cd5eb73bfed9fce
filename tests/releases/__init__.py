# SPDX-License-Identifier: Apache-2.0
"""The clouds that operators run: each series of OpenStack, and Debian's own.

``tox -e releases`` runs these; ``doc/source/operator/releases.rst`` has the
table that they show.
"""
