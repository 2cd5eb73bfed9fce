# SPDX-License-Identifier: Apache-2.0
"""Record stores without an agent, and records to put into them."""
