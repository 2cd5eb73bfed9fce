# SPDX-License-Identifier: Apache-2.0
"""Run the histories of some seeds, and print one line for each.

The exit status is 1 if a history fails.
"""

import argparse
import functools
import gc
import logging
import multiprocessing
import sys
import time
import traceback

from tests.model import history
from tests.model.known_faults import KNOWN_FAULTS

# The tasks of killed agents are never freed, so workers are replaced.
_SEEDS_PER_WORKER = 25


def _parse_seeds(text):
    first, _, last = text.partition('-')
    return range(int(first), int(last or first) + 1)


def _parse_arguments():
    parser = argparse.ArgumentParser(
        'python -m tests.model', description=__doc__
    )
    parser.add_argument(
        'seeds',
        metavar='SEEDS',
        nargs='+',
        type=_parse_seeds,
        help='a seed, or an inclusive range such as 1-500',
    )
    parser.add_argument(
        '--jobs', type=int, default=1, help='number of processes (default: 1)'
    )
    parser.add_argument(
        '--shorten',
        action='store_true',
        help='print a short history that fails',
    )
    parser.add_argument(
        '--log', action='store_true', help="print the agents' log"
    )
    return parser.parse_args()


def _run(seed, shorten):
    """Return whether a seed has failed, and the text to print."""
    steps, started = history.generate(seed), time.process_time()
    failure = history.failure_of(steps, KNOWN_FAULTS)
    outcome = repr(failure) if failure else 'passed'
    text = f'{seed} {outcome} ({time.process_time() - started:.1f} s)'
    if failure and shorten:
        text += '\n' + ''.join(traceback.format_exception(failure))
        text += str(history.shorten(steps, failure, KNOWN_FAULTS))
    return bool(failure), text


def main():
    arguments = _parse_arguments()
    logging.getLogger('glance_geo').propagate = arguments.log
    seeds = [seed for seeds in arguments.seeds for seed in seeds]
    # The garbage collector need not scan Glance's modules again and again.
    gc.freeze()
    gc.set_threshold(50_000)
    run, failures = functools.partial(_run, shorten=arguments.shorten), 0
    with multiprocessing.get_context('fork').Pool(
        arguments.jobs, maxtasksperchild=_SEEDS_PER_WORKER
    ) as pool:
        for has_failed, text in pool.imap_unordered(run, seeds):
            print(text, flush=True)
            failures += has_failed
    print(f'{failures} of {len(seeds)} histories failed.')
    return int(failures > 0)


if __name__ == '__main__':
    sys.exit(main())
