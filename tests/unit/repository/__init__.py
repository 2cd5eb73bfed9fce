# SPDX-License-Identifier: Apache-2.0
"""Checks that code, manual and packaging agree."""
