# SPDX-License-Identifier: Apache-2.0
"""Full stores, eviction and the trash."""
