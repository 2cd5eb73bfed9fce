# SPDX-License-Identifier: Apache-2.0
"""Installation, configuration and startup of a node."""
