# SPDX-License-Identifier: Apache-2.0
"""Placement policies, zones, prefetch and replica reports."""
