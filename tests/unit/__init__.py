# SPDX-License-Identifier: Apache-2.0
"""Tests of one component at a time, in the layout of the package."""
