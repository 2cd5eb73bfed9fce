# SPDX-License-Identifier: Apache-2.0
"""Servers that start before their image has arrived."""
