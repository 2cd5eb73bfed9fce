# SPDX-License-Identifier: Apache-2.0
"""The lab, the benchmarks, the studies and the test fixtures."""
