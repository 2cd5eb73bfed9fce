# SPDX-License-Identifier: Apache-2.0
"""The arguments of ``tools/bench``."""

import argparse
from pathlib import Path

from benchlib import cutoff, formats, placement, wancli

_LOAD = """\
Run 1 to 32 concurrent clients against a real glance-api, on the SQLite and
Redis metadata backends and on Glance's SQL database.

Workloads: writes (create images, update them, then delete them all), shows,
lists (of 25 images), mixed, small (create, PUT of 256 KiB, GET, delete).

The summary compares the SQLite backend with the best SQL database. Each figure
is the worst over all server configurations and numbers of clients:

  create_p99_vs_sql   99th percentile of create latency: SQLite backend / SQL
  delete_p99_vs_sql   the same for deletes
  create_rate_vs_sql  images created per second: SQLite backend / SQL
  show_rate_vs_sql    images shown per second: SQLite backend / SQL
  list_rate_vs_sql    lists per second: SQLite backend / SQL
  fairness            requests of the slowest client / mean, SQLite backend
"""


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
        'store',
        help="compare the geo store with Glance's file store, borg, restic "
        'and desync',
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
    table = commands.add_parser(
        'index',
        help="measure the size and speed of the chunk store's index, using "
        'synthetic chunks',
    )
    table.add_argument(
        '--logical',
        default='1TiB',
        metavar='SIZE',
        help='total image size to simulate, such as 1TiB or 50GiB (default: '
        '%(default)s)',
    )
    upkeep = commands.add_parser(
        'upkeep',
        help='measure the CPU cost of periodic maintenance and of peer '
        'requests, using synthetic images and records',
    )
    for name, default, help_text in (
        ('images', 100_000, 'number of images that the node holds'),
        (
            'records',
            250_000,
            'number of records, including those of the images',
        ),
        (
            'chunks',
            500_000,
            'number of chunks in an image that is being downloaded',
        ),
        ('packs', 4000, 'number of pack files'),
    ):
        upkeep.add_argument(
            f'--{name}',
            type=int,
            default=default,
            help=f'{help_text} (default: %(default)s)'.strip(),
        )
    upkeep.add_argument(
        '--made',
        type=Path,
        metavar='DIR',
        help='directory that caches the synthetic records between runs',
    )
    swarm = commands.add_parser(
        'ipfs',
        help='compare the IPFS store, the geo store, and the geo store over '
        'IPFS blocks, between two sites and with many concurrent readers',
    )
    swarm.add_argument(
        '--quick',
        action='store_true',
        help='use a small image, one round, three sites and unshaped links',
    )
    swarm.add_argument(
        '--images',
        metavar='DIR',
        help='directory of Debian images; missing images are built with '
        "tools/make-images (default: build an image from this machine's "
        'files)',
    )
    swarm.add_argument(
        '--rounds',
        type=int,
        default=5,
        help='rounds of the two-site test (default: %(default)s)',
    )
    swarm.add_argument(
        '--crowd',
        type=int,
        default=10,
        metavar='SITES',
        help='number of sites in the concurrent download test; 0 skips it '
        '(default: %(default)s)',
    )
    swarm.add_argument(
        '--crowd-rounds',
        type=int,
        default=3,
        help='rounds of the concurrent download test (default: %(default)s)',
    )
    node = commands.add_parser(
        'ipfs-node',
        help='measure how fast an IPFS node serves a file through its RPC '
        'API, and the effect of its limit on outstanding bytes',
    )
    node.add_argument(
        '--mib',
        type=int,
        default=64,
        help='file size in MiB (default: %(default)s)',
    )
    node.add_argument(
        '--rounds',
        type=int,
        default=3,
        help='number of rounds (default: %(default)s)',
    )
    for subparser in (swarm, node):
        subparser.add_argument(
            '--wan',
            default='delay=25ms,rate=100mbit',
            metavar='SHAPE',
            help='shape of the link between the two sites (needs root); an '
            'empty value disables shaping (default: %(default)s)',
        )
        subparser.add_argument('--seed', type=int, default=1)
    load = commands.add_parser(
        'load',
        help='run concurrent clients against the SQLite and Redis metadata '
        "backends and Glance's SQL database",
        description=_LOAD,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    load.add_argument(
        '--quick',
        action='store_true',
        help='use 8 clients, only gunicorn, and only writes and lists; '
        'takes under two minutes',
    )
    load.add_argument(
        '--serving',
        default='uwsgi:8x1,gunicorn:2x4',
        metavar='PROGRAM:PROCESSESxTHREADS,…',
        help='WSGI server configurations; gunicorn is used if uWSGI is not '
        'installed (default: %(default)s)',
    )
    load.add_argument(
        '--clients',
        default='1,8,16,32',
        metavar='N,N',
        help='numbers of concurrent clients (default: %(default)s)',
    )
    load.add_argument(
        '--loads',
        default='writes,shows,lists,mixed,small',
        metavar='LOAD,LOAD',
        help='workloads to run (default: %(default)s)',
    )
    load.add_argument(
        '--seconds',
        type=float,
        default=2.0,
        help='seconds per workload, backend and round (default: %(default)s)',
    )
    load.add_argument(
        '--rounds',
        type=int,
        default=3,
        help='number of rounds (default: %(default)s)',
    )
    load.add_argument('--seed', type=int, default=1)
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
    others = [
        module.add(commands) for module in (wancli, formats, placement, cutoff)
    ]
    for subparser in (
        store,
        table,
        upkeep,
        swarm,
        node,
        load,
        writers,
        *others,
    ):
        subparser.add_argument(
            '-f', '--format', choices=('table', 'json'), default='table'
        )
        subparser.add_argument(
            '--out', type=Path, metavar='DIR', help='directory for the results'
        )
    return root
