# SPDX-License-Identifier: Apache-2.0
"""``tools/study partitions`` and ``check``."""

import argparse
import collections
import json
import os
import random
import sys
from pathlib import Path

from geolab.processes import LabError
from tqdm import tqdm

from studylib import scratch
from studylib.history import events, nemeses, register, runs

_PARTITIONS = """\
Six clients at three real sites work on the same images while a nemesis
strikes; all that they were told is checked. Needs root, and Go.

example, to run again what failed:
  tools/study partitions --nemesis kill --runs 1 --seed 1234

Ends with 1 if a rule was broken.
"""


def add(which):
    """Add the commands; return their parsers."""
    partitions = which.add_parser(
        'partitions',
        help='cuts, kills, full disks and more: is all true that clients were '
        'told?',
        description=_PARTITIONS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    partitions.add_argument(
        '--nemesis',
        action='append',
        choices=nemeses.ALL,
        help='may be given several times (default: all)',
    )
    partitions.add_argument(
        '--runs', type=int, default=10, help='of each (default: %(default)s)'
    )
    partitions.add_argument(
        '--seed', type=int, help='of the first run (default: a new one)'
    )
    partitions.add_argument(
        '--engine', choices=('sqlite', 'redis'), default='sqlite'
    )
    partitions.add_argument(
        '--out',
        type=Path,
        default='.cache/histories',
        metavar='DIR',
        help='for the histories (default: %(default)s)',
    )
    partitions.set_defaults(run=_partitions)
    check = which.add_parser('check', help='check recorded histories again')
    check.add_argument('files', type=Path, nargs='+', metavar='FILE')
    check.set_defaults(run=_check)
    return partitions, check


def _judged(path):
    history = events.read(path)
    found = runs.violations(history)
    told = collections.Counter(its.outcome for its in history if its.client)
    counts = ', '.join(f'{told[name]} {name}' for name in sorted(told))
    lines = [f'{path.stem}: {counts}: {"BROKEN" if found else "holds"}']
    lines += [
        f'  {rule}, image {image}: {text}' for rule, image, text in found
    ]
    tqdm.write('\n'.join(lines), sys.stderr)
    return {
        'history': str(path),
        'requests': told,
        'violations': [each._asdict() for each in found],
    }


def _tell(found, options):
    summary = {
        'runs': len(found),
        'requests': sum(its['requests'].total() for its in found),
        'broken': sum(bool(its['violations']) for its in found),
    }
    if options.format == 'json':
        print(json.dumps({'summary': summary, 'runs': found}))
    else:
        print(
            '{runs} runs, {requests} requests: {broken} broken'.format_map(
                summary
            )
        )
    return 1 if summary['broken'] else 0


def _check(options):
    return _tell([_judged(path) for path in options.files], options)


def _partitions(options):
    if os.geteuid():
        raise LabError('links and disks that fail need root: run it with sudo')
    if options.runs < 1:
        raise ValueError('1 --runs or more')
    register.program()
    first = random.randrange(10**6) if options.seed is None else options.seed
    seeds, found = range(first, first + options.runs), []
    print(
        f'seeds {seeds[0]} to {seeds[-1]}, in {options.out}', file=sys.stderr
    )
    options.out.mkdir(parents=True, exist_ok=True)
    for name in options.nemesis or nemeses.ALL:
        with scratch.of(options.out) as folder:
            try:
                lab = runs.lab_for(name, options.engine, folder / 'lab')
                for seed in tqdm(seeds, name, disable=None, leave=False):
                    path = options.out / f'{name}-seed-{seed}.jsonl'
                    events.write(
                        path, runs.record(lab, nemeses.ALL[name], seed)
                    )
                    found.append(_judged(path))
            finally:
                scratch.keep_logs(folder / 'lab', options.out / f'{name}-logs')
    return _tell(found, options)
