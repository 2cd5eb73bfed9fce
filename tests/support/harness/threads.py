# SPDX-License-Identifier: Apache-2.0
"""Runs a function in several threads."""

from concurrent.futures import ThreadPoolExecutor


def run_threads(count, function, *arguments):
    """Make ``count`` concurrent calls, and raise an error of any call."""
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(lambda _: function(*arguments), range(count)))
