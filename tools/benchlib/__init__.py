# SPDX-License-Identifier: Apache-2.0
"""The benchmarks that ``tools/bench`` runs."""


class Unavailable(Exception):
    """A program or resource that a benchmark needs is not available."""
