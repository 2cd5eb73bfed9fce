# SPDX-License-Identifier: Apache-2.0
"""Glance's API and ``/v2/geo`` behave as their clients expect."""
