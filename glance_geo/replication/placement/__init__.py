# SPDX-License-Identifier: Apache-2.0
"""The placement package of the agent."""
