# SPDX-License-Identifier: Apache-2.0
"""The ``glance-geo`` commands and their help."""
