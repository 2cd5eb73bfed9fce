# SPDX-License-Identifier: Apache-2.0
"""Constants for tests of deletion markers."""

ID = '11111111-2222-3333-4444-555555555555'
