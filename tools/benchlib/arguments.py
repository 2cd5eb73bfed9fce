# SPDX-License-Identifier: Apache-2.0
"""The arguments of ``tools/bench``."""

import argparse
from pathlib import Path

from benchlib import compare, formats, placement


def parser():
    """Return the parser of all benchmarks."""
    root = argparse.ArgumentParser(
        prog='tools/bench',
        description='Run a benchmark and compare the result with its '
        'baseline.',
    )
    commands = root.add_subparsers(dest='which', required=True)
    metadata = commands.add_parser(
        'metadata',
        help='time every kind of request on the SQLite and Redis metadata '
        "backends and on Glance's SQL database",
    )
    metadata.add_argument(
        '--quick',
        action='store_true',
        help='use 1,000 images and few rounds; takes under a minute',
    )
    metadata.add_argument(
        '--images',
        default='1000,100000',
        metavar='N,N',
        help='numbers of existing images to test with (default: %(default)s)',
    )
    metadata.add_argument(
        '--rounds',
        type=int,
        default=120,
        help='requests of each kind (default: %(default)s)',
    )
    metadata.add_argument('--seed', type=int, default=1)
    metadata.add_argument(
        '--riak',
        action='store_true',
        help='also measure the Riak cluster in GLANCE_GEO_TEST_RIAK, or the '
        "tests' Riak simulator if the variable is not set",
    )
    metadata.add_argument(
        '-f', '--format', choices=('table', 'json'), default='table'
    )
    metadata.add_argument(
        '--out',
        type=Path,
        metavar='DIR',
        help='directory for the JSON results, the table and the plot',
    )
    store = commands.add_parser(
        'store', help="compare the geo store with Glance's file store"
    )
    store.add_argument(
        '--quick',
        action='store_true',
        help="run few rounds on an image built from this machine's files; "
        'takes under a minute',
    )
    store.add_argument(
        '--images',
        type=Path,
        metavar='DIR',
        default=Path('.cache/bench-images'),
        help='directory of Debian images; missing images are built with '
        'tools/make-images (default: %(default)s)',
    )
    store.add_argument(
        '--rounds',
        type=int,
        help='rounds of each measurement (default: 9; with --quick 3)',
    )
    store.add_argument(
        '--no-http',
        action='store_true',
        help='skip the rounds through glance-api',
    )
    store.add_argument('--seed', type=int, default=1)
    writers = commands.add_parser(
        'writers',
        help='measure throughput, latency and fairness of processes that '
        'create images concurrently through the data API',
    )
    writers.add_argument(
        '--processes',
        default='1,8,16',
        metavar='N,N',
        help='numbers of concurrent processes (default: %(default)s)',
    )
    writers.add_argument(
        '--seconds',
        type=float,
        default=4.0,
        help='seconds per backend and round (default: %(default)s)',
    )
    writers.add_argument(
        '--rounds',
        type=int,
        default=3,
        help='number of rounds (default: %(default)s)',
    )
    boot = commands.add_parser(
        'boot',
        help='replay a Debian boot at a site that lacks the image, lazily and '
        'after a download (needs root)',
    )
    boot.add_argument(
        '--rates',
        type=int,
        nargs='+',
        default=(20, 100),
        metavar='MBIT',
        help='link rates in Mbit/s (default: 20 100)',
    )
    boot.add_argument(
        '--runs',
        type=int,
        default=1,
        help='trials of each kind, for a median (default: %(default)s)',
    )
    boot.add_argument(
        '--images',
        type=Path,
        metavar='DIR',
        default=Path('.cache/bench-images'),
        help='directory of the Debian image and its recorded boot; they are '
        'made if missing, which takes some minutes (default: %(default)s)',
    )
    others = [module.add(commands) for module in (compare, formats, placement)]
    for subparser in (store, writers, boot, *others):
        subparser.add_argument(
            '-f', '--format', choices=('table', 'json'), default='table'
        )
        subparser.add_argument(
            '--out', type=Path, metavar='DIR', help='directory for the results'
        )
    plots = commands.add_parser(
        'plots', help='draw the plots of saved "compare" and "boot" results'
    )
    plots.add_argument(
        'directory',
        type=Path,
        metavar='DIR',
        help='the --out directory of these benchmarks',
    )
    return root
