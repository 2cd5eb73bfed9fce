# SPDX-License-Identifier: Apache-2.0
"""Parts of an agent, and requests to it."""
