# SPDX-License-Identifier: Apache-2.0
"""Real sites and machines, and the programs that run on them."""
