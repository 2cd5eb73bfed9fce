# SPDX-License-Identifier: Apache-2.0
"""The runtime package of the agent."""
