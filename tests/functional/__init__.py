# SPDX-License-Identifier: Apache-2.0
"""Tests of several components together, grouped by subject."""
