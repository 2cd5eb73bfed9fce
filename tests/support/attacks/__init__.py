# SPDX-License-Identifier: Apache-2.0
"""Malicious users, peers and network clients."""
