# SPDX-License-Identifier: Apache-2.0
"""Run the histories of some seeds, and print one line for each.

The exit status is 1 if a history fails, or with --bugs, if no history detects
one of the bugs.
"""

import argparse
import functools
import gc
import logging
import multiprocessing
import sys
import time
import traceback

from tests.model import bugs, events, history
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
        nargs='*',
        default=[history.REGULAR_SEEDS],
        type=_parse_seeds,
        help='a seed, or an inclusive range such as 1-500 (default: the '
        'seeds of the regular tests)',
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
        '--bugs',
        metavar='TEXT',
        nargs='?',
        const='',
        help='inject each bug whose name contains TEXT, by default every bug, '
        'and print the first seed that detects it',
    )
    parser.add_argument(
        '--log', action='store_true', help="print the agents' log"
    )
    return parser.parse_args()


def _run(seed, shorten):
    """Return whether a seed has failed, the text to print, and its events."""
    steps, started = history.generate(seed), time.process_time()
    with events.counted() as counts:
        failure = history.failure_of(steps, KNOWN_FAULTS)
    outcome = repr(failure) if failure else 'passed'
    text = f'{seed} {outcome} ({time.process_time() - started:.1f} s)'
    if failure and shorten:
        text += '\n' + ''.join(traceback.format_exception(failure))
        text += str(history.shorten(steps, failure, KNOWN_FAULTS))
    return bool(failure), text, counts


def _find(bug, seeds):
    """Return the first seed that detects a bug or None, and a line of text."""
    with bugs.injected(bug):
        for seed in seeds:
            steps = history.generate(seed)
            if failure := history.failure_of(steps, KNOWN_FAULTS):
                return seed, f'{bug}: seed {seed}, {history.kind_of(failure)}'
    return None, f'{bug}: NOT DETECTED'


def _print_all(function, items, jobs, items_per_worker):
    """Yield the results of parallel calls, and print the text of each."""
    with multiprocessing.get_context('fork').Pool(
        jobs, maxtasksperchild=items_per_worker
    ) as pool:
        for result in pool.imap_unordered(function, items):
            print(result[1], flush=True)
            yield result


def main():
    arguments = _parse_arguments()
    logging.getLogger('glance_geo').propagate = arguments.log
    seeds = [seed for seeds in arguments.seeds for seed in seeds]
    # The garbage collector need not scan Glance's modules again and again.
    gc.freeze()
    gc.set_threshold(50_000)
    if arguments.bugs is not None:
        names = [name for name in bugs.BUGS if arguments.bugs in name]
        find = functools.partial(_find, seeds=seeds)
        found = [
            seed for seed, _ in _print_all(find, names, arguments.jobs, 1)
        ]
        print(f'{found.count(None)} of {len(found)} bugs were not detected.')
        return int(None in found)
    run = functools.partial(_run, shorten=arguments.shorten)
    failed, _, counters = zip(
        *_print_all(run, seeds, arguments.jobs, _SEEDS_PER_WORKER), strict=True
    )
    print(events.describe(counters))
    print(f'{sum(failed)} of {len(seeds)} histories failed.')
    return int(any(failed))


if __name__ == '__main__':
    sys.exit(main())
