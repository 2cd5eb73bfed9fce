# SPDX-License-Identifier: Apache-2.0
"""Adding, draining and removing sites and nodes."""
