# SPDX-License-Identifier: Apache-2.0
"""Tests of the lab, the benchmarks and the studies."""
