# SPDX-License-Identifier: Apache-2.0
"""Selection, seeding, timing and isolation of tests."""
