# SPDX-License-Identifier: Apache-2.0
"""Adoption of a stock Glance, and migration of metadata."""
