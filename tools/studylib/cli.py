# SPDX-License-Identifier: Apache-2.0
"""The command line of ``tools/study``."""

import argparse
import json
import logging
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from geolab.processes import LabError

from glance_geo.core import errors
from glance_geo.replication.cluster import membership
from studylib.evaluation import cli as evaluation
from studylib.history import cli as history

_FAILURES = (errors.GeoError, LabError, RuntimeError, TimeoutError, ValueError)
_SCALE = """\
Hundreds of sites in one process: the package's own records, exchange, audit
and membership, over a simulated network and clock. Nothing sleeps.

The summary:
  idle_bytes_per_s       of the mean site, in each direction, with audits
  spread_hops            of a change, to the last site
  spread_seconds         the same
  spread_sends_per_site  how often its record crossed a link, by sites
  spread_questions       the most that one site was asked about its writes
  audit_bytes            of an audit that finds one record that differs
  memory_mb              of one real agent (--images; else null)

Ends with 1 if a change gets lost, or sites do not come to agree.
"""

_REAL = """\
Real agents in processes of their own, which are as far from each other as the
sites of the simulation, beside what that predicts. Takes minutes.

What crosses links is counted by the kernel. Hops are read from the agents'
logs. The simulation reckons with no time for computing: where the processors
are busy for more than 80 % of the time, the figures are void.

Ends with 1 if they are, or a change gets lost.
"""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog='tools/study', description='Studies of whole clouds.'
    )
    which = parser.add_subparsers(dest='which', required=True)
    scale = which.add_parser(
        'scale',
        help='what hundreds of sites send, idle and after a change',
        description=_SCALE,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    scale.add_argument(
        '--sites', type=int, default=500, help='(default: %(default)s)'
    )
    scale.add_argument(
        '--nodes',
        type=int,
        default=1,
        metavar='N',
        help='of each site (default: %(default)s)',
    )
    scale.add_argument(
        '--records',
        type=int,
        default=1000,
        metavar='N',
        help='images of the whole cloud (default: %(default)s)',
    )
    scale.add_argument(
        '--images',
        type=int,
        default=0,
        metavar='N',
        help='also do what "memory" does, with so many (default: not)',
    )
    scale.add_argument(
        '--plot',
        type=Path,
        metavar='FILE',
        help='also measure smaller clouds, and draw what they send',
    )
    memory = which.add_parser(
        'memory',
        help='what one real agent of a large cloud takes, whose site holds '
        'all images: at first, and after each kind of work',
    )
    memory.add_argument(
        '--sites', type=int, default=500, help='(default: %(default)s)'
    )
    memory.add_argument(
        '--images', type=int, default=100_000, help='(default: %(default)s)'
    )
    memory.add_argument(
        '--made',
        type=Path,
        metavar='DIR',
        help='keep the made-up images there for next time',
    )
    trouble = which.add_parser(
        'trouble',
        help='cuts, one-way links, a restored backup, joins and retirements, '
        'and nodes that stop, while sites write: 1 unless '
        'all agree afterwards',
    )
    trouble.add_argument(
        '--sites', type=int, default=20, help='(default: %(default)s)'
    )
    real = which.add_parser(
        'real',
        help='what as many real agents send as fit on this machine, beside '
        'what "scale" predicts',
        description=_REAL,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    real.add_argument(
        '--sites', type=int, default=12, help='(default: %(default)s)'
    )
    real.add_argument(
        '--seconds',
        type=float,
        default=120.0,
        help='for which they are idle (default: %(default)s)',
    )
    link = which.add_parser(
        'link',
        help='what HTTP, TLS and TCP/IP add to a message between two real '
        'agents: bytes there and back',
    )
    for each in (scale, trouble, real):
        each.add_argument('--seed', type=int, default=1)
    own = {
        scale: _scale,
        memory: _memory,
        trouble: _trouble,
        real: _real,
        link: _link,
    }
    for each, run in own.items():
        each.set_defaults(run=run)
    for each in (*own, *evaluation.add(which), *history.add(which)):
        each.add_argument(
            '-f', '--format', choices=('table', 'json'), default='table'
        )
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run a study; return the exit code."""
    options = _parser().parse_args(argv)
    # What agents say of cut links is no news here.
    logging.getLogger('glance_geo').setLevel(logging.CRITICAL)
    try:
        return options.run(options)
    except KeyboardInterrupt:
        print('study: interrupted', file=sys.stderr)
        return 130
    except _FAILURES as error:
        print(f'study: {error}', file=sys.stderr)
        return 1


def _progress(text: str) -> None:
    if sys.stderr.isatty():
        print(f'\r\x1b[Kstudy: {text} ', end='', file=sys.stderr, flush=True)


def _tell(results: Any, text: str, options: argparse.Namespace) -> None:
    _progress('')
    print(json.dumps(results) if options.format == 'json' else text)


def _scale(options: argparse.Namespace) -> int:
    from studylib import memory, report, scale

    if not 2 <= options.sites <= 1000 or options.records < options.sites:
        raise ValueError('2 to 1000 --sites, and an image or more of each')
    if not 1 <= options.nodes <= membership.NODES_MAXIMUM:
        raise ValueError(f'1 to {membership.NODES_MAXIMUM} --nodes')
    sizes = [options.sites]
    if options.plot:
        sizes = [
            *(size for size in report.SIZES if size < options.sites),
            options.sites,
        ]
    clouds = [
        scale.run(
            size, options.records, options.seed, _progress, options.nodes
        )
        for size in sizes
    ]
    taken = (
        memory.run(options.sites, options.images, None, _progress)
        if options.images
        else None
    )
    results = {
        'summary': {
            **scale.summary(clouds[-1]),
            'memory_mb': taken and taken['most'],
        },
        'seed': options.seed,
        'clouds': clouds,
        'memory': taken,
    }
    if options.plot:
        report.plot(clouds, options.plot)
    _tell(results, report.table(results), options)
    return 0


def _memory(options: argparse.Namespace) -> int:
    from studylib import memory, report

    if not 2 <= options.sites <= 1000 or options.images < options.sites:
        raise ValueError('2 to 1000 --sites, and an image or more of each')
    found = memory.run(options.sites, options.images, options.made, _progress)
    _tell(
        {'summary': {'memory_mb': found['most']}, **found},
        '\n'.join(report.memory(found)),
        options,
    )
    return 0


def _trouble(options: argparse.Namespace) -> int:
    from studylib import report, scenarios

    if options.sites < 6:
        raise ValueError('6 --sites or more')
    found = [
        scenarios.run(name, options.sites, options.seed, _progress)
        for name in scenarios.SCENARIOS
    ]
    _tell(*report.outcomes(found), options)
    return 0 if all(each.is_good for each in found) else 1


def _real(options: argparse.Namespace) -> int:
    from studylib import real, report

    if not 2 <= options.sites <= 250 or options.seconds < 1:
        raise ValueError('2 to 250 --sites, and a second or more')
    found = real.run(options.sites, options.seconds, options.seed, _progress)
    _tell(found, report.comparison(found), options)
    return 1 if found['summary']['void'] else 0


def _link(options: argparse.Namespace) -> int:
    from studylib import links

    found = links.run()
    text = '\n'.join(
        f'{name:12}{there:6} there{back:6} back'
        for name, (there, back) in found.items()
    )
    _tell(found, text, options)
    return 0
