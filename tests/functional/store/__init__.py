# SPDX-License-Identifier: Apache-2.0
"""The chunk store under kills, damage and maintenance."""
