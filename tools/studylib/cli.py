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
Simulate hundreds of sites in one process. The simulation runs the real record
store, replication, audit and membership code on a simulated network and clock.

Summary fields:
  idle_bytes_per_s       mean idle traffic per site and direction, with audits
  spread_hops            hops until a change reaches the last site
  spread_seconds         seconds until a change reaches the last site
  spread_sends_per_site  transfers of the changed record, per site
  spread_questions       most write verification requests that one site served
  audit_bytes            traffic of an audit that finds one differing record

Exits with status 1 if a change is lost or the sites do not converge.
"""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog='tools/study',
        description='Measure and check clouds of many sites.',
    )
    subparsers = parser.add_subparsers(dest='which', required=True)
    scale = subparsers.add_parser(
        'scale',
        help='simulate the traffic of hundreds of sites, idle and after a '
        'change',
        description=_SCALE,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    scale.add_argument(
        '--sites',
        type=int,
        default=500,
        help='number of sites (default: %(default)s)',
    )
    scale.add_argument(
        '--nodes',
        type=int,
        default=1,
        metavar='N',
        help='number of nodes per site (default: %(default)s)',
    )
    scale.add_argument(
        '--records',
        type=int,
        default=1000,
        metavar='N',
        help='number of images in the whole cloud (default: %(default)s)',
    )
    scale.add_argument(
        '--plot',
        type=Path,
        metavar='FILE',
        help='also measure smaller clouds, and plot their idle traffic to '
        'FILE',
    )
    faults = subparsers.add_parser(
        'faults',
        help='simulate partitions, one-way links, a restored backup, joins, '
        'retirements and node failures during writes; exit with status 1 '
        'unless all sites converge',
    )
    faults.add_argument(
        '--sites',
        type=int,
        default=20,
        help='number of sites (default: %(default)s)',
    )
    handlers = {scale: _scale, faults: _faults}
    for subparser, run in handlers.items():
        subparser.add_argument('--seed', type=int, default=1)
        subparser.set_defaults(run=run)
    for subparser in (
        *handlers,
        *evaluation.add(subparsers),
        *history.add(subparsers),
    ):
        subparser.add_argument(
            '-f', '--format', choices=('table', 'json'), default='table'
        )
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run a study; return the exit code."""
    options = _parser().parse_args(argv)
    # Agents would log every simulated link failure.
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


def _print_results(
    results: Any, text: str, options: argparse.Namespace
) -> None:
    _progress('')
    print(json.dumps(results) if options.format == 'json' else text)


def _scale(options: argparse.Namespace) -> int:
    from studylib import report, scale

    if not 2 <= options.sites <= 1000 or options.records < options.sites:
        raise ValueError(
            '--sites must be between 2 and 1000, and --records at least as '
            'large'
        )
    if not 1 <= options.nodes <= membership.NODES_MAXIMUM:
        raise ValueError(
            f'--nodes must be between 1 and {membership.NODES_MAXIMUM}'
        )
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
    results = {
        'summary': scale.summary(clouds[-1]),
        'seed': options.seed,
        'clouds': clouds,
    }
    if options.plot:
        report.plot(clouds, options.plot)
    _print_results(results, report.table(results), options)
    return 0


def _faults(options: argparse.Namespace) -> int:
    from studylib import report, scenarios

    if options.sites < 6:
        raise ValueError('--sites must be at least 6')
    results = [
        scenarios.run(name, options.sites, options.seed, _progress)
        for name in scenarios.SCENARIOS
    ]
    _print_results(*report.outcomes(results), options)
    return 0 if all(each.is_good for each in results) else 1
