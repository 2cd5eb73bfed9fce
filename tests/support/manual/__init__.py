# SPDX-License-Identifier: Apache-2.0
"""Reads, follows and generates parts of the manual."""
