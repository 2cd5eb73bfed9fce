# SPDX-License-Identifier: Apache-2.0
"""``tools/study partitions`` and ``check``."""

import argparse
import collections
import json
import os
import random
import sys
from pathlib import Path

from geolab import galera
from geolab.processes import LabError
from tqdm import tqdm

from studylib import scratch
from studylib.history import events, nemeses, register, runs

_PARTITIONS = """\
Run six clients at three real sites on the same images while a nemesis injects
faults, and check all responses for consistency. Needs root and Go.

example, to repeat a failed run:
  tools/study partitions --nemesis kill --runs 1 --seed 1234

Exits with status 1 if a rule was violated.
"""


def add(subparsers):
    """Add the subcommands to argparse subparsers; return their parsers."""
    partitions = subparsers.add_parser(
        'partitions',
        help='check consistency under partitions, kills, full disks and '
        'other faults',
        description=_PARTITIONS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    partitions.add_argument(
        '--nemesis',
        action='append',
        choices=nemeses.ALL,
        help='fault to inject; can be given more than once (default: all)',
    )
    partitions.add_argument(
        '--runs',
        type=int,
        default=10,
        help='number of runs per nemesis (default: %(default)s)',
    )
    partitions.add_argument(
        '--seed',
        type=int,
        help='random seed of the first run (default: a random one)',
    )
    partitions.add_argument(
        '--backend',
        choices=('sqlite', 'redis', *galera.NODES_PER_SITE),
        default='sqlite',
        help='metadata backend (default: %(default)s)',
    )
    partitions.add_argument(
        '--out',
        type=Path,
        default='.cache/histories',
        metavar='DIR',
        help='directory for the histories (default: %(default)s)',
    )
    partitions.set_defaults(run=_partitions)
    check = subparsers.add_parser(
        'check', help='check recorded histories again'
    )
    check.add_argument('files', type=Path, nargs='+', metavar='FILE')
    check.set_defaults(run=_check)
    return partitions, check


def _check_history(path):
    history = events.read(path)
    violations = runs.violations(history)
    outcomes = collections.Counter(
        event.outcome for event in history if event.client
    )
    counts = ', '.join(f'{outcomes[name]} {name}' for name in sorted(outcomes))
    lines = [f'{path.stem}: {counts}: {"FAILED" if violations else "passed"}']
    lines += [
        f'  {rule}, image {image}: {text}' for rule, image, text in violations
    ]
    tqdm.write('\n'.join(lines), sys.stderr)
    return {
        'history': str(path),
        'requests': outcomes,
        'violations': [each._asdict() for each in violations],
    }


def _print_summary(results, options):
    summary = {
        'runs': len(results),
        'requests': sum(result['requests'].total() for result in results),
        'failed': sum(bool(result['violations']) for result in results),
    }
    if options.format == 'json':
        print(json.dumps({'summary': summary, 'runs': results}))
    else:
        print(
            '{runs} runs, {requests} requests: {failed} failed'.format_map(
                summary
            )
        )
    return 1 if summary['failed'] else 0


def _check(options):
    return _print_summary(
        [_check_history(path) for path in options.files], options
    )


def _partitions(options):
    if os.geteuid():
        raise LabError(
            'injecting link and disk faults needs root: run it with sudo'
        )
    if options.runs < 1:
        raise ValueError('--runs must be at least 1')
    register.program()
    first = random.randrange(10**6) if options.seed is None else options.seed
    seeds, results = range(first, first + options.runs), []
    print(
        f'seeds {seeds[0]} to {seeds[-1]}, in {options.out}', file=sys.stderr
    )
    options.out.mkdir(parents=True, exist_ok=True)
    for name in options.nemesis or nemeses.ALL:
        with scratch.of(options.out) as directory:
            try:
                lab = runs.lab_for(name, options.backend, directory / 'lab')
                for seed in tqdm(seeds, name, disable=None, leave=False):
                    path = options.out / f'{name}-seed-{seed}.jsonl'
                    events.write(
                        path, runs.record(lab, nemeses.ALL[name], seed)
                    )
                    results.append(_check_history(path))
            finally:
                scratch.keep_logs(
                    directory / 'lab', options.out / f'{name}-logs'
                )
    return _print_summary(results, options)
