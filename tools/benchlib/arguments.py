# SPDX-License-Identifier: Apache-2.0
"""The arguments of ``tools/bench``."""

import argparse
from pathlib import Path

from benchlib import cutoff, placement, wancli

_LOAD = """\
1 to 32 clients at once against a real glance-api: on embedded and Redis
metadata, and on Glance's SQL.

Loads: writes (create images, update them, delete them all), shows, lists (of
25), mixed, small (create, PUT of 256 KiB, GET, delete).

The summary compares embedded metadata to the best of SQL; each figure is the
worst of all ways of serving and numbers of clients:
  create_p99_vs_sql   99th percentile of a create's time: ours / SQL's
  delete_p99_vs_sql   the same of a delete
  create_rate_vs_sql  images created in a second: ours / SQL's
  show_rate_vs_sql    images shown in a second: ours / SQL's
  list_rate_vs_sql    lists in a second: ours / SQL's
  fairness            requests of the slowest client / the mean client's, ours
"""


def parser():
    """Return the parser of all benchmarks."""
    made = argparse.ArgumentParser(
        prog='tools/bench', description='Benchmarks, each beside its baseline.'
    )
    which = made.add_subparsers(dest='which', required=True)
    metadata = which.add_parser(
        'metadata',
        help='every kind of request, on embedded and Redis '
        "metadata and on Glance's SQL",
    )
    metadata.add_argument(
        '--quick',
        action='store_true',
        help='1,000 images and few rounds: under a minute',
    )
    metadata.add_argument(
        '--images',
        default='1000,100000',
        metavar='N,N',
        help='how many images there are (default: %(default)s)',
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
        help='also on the Riak of GLANCE_GEO_TEST_RIAK, or '
        "on the tests' model of one",
    )
    metadata.add_argument(
        '-f', '--format', choices=('table', 'json'), default='table'
    )
    metadata.add_argument(
        '--out',
        type=Path,
        metavar='DIR',
        help='folder for the results as JSON, the table and the plot',
    )
    store = which.add_parser(
        'store',
        help="the geo store beside Glance's file store, borg, "
        'restic and desync',
    )
    store.add_argument(
        '--quick',
        action='store_true',
        help="few rounds on an image of this machine's own "
        'files: under a minute',
    )
    store.add_argument(
        '--images',
        type=Path,
        metavar='DIR',
        default=Path('.cache/bench-images'),
        help='Debian images, made there with '
        'tools/make-images if need be (default: '
        '%(default)s)',
    )
    store.add_argument(
        '--rounds', type=int, help='of each (default: 9; with --quick 3)'
    )
    store.add_argument(
        '--no-http',
        action='store_true',
        help='without the rounds through glance-api',
    )
    store.add_argument('--seed', type=int, default=1)
    table = which.add_parser(
        'index',
        help="the chunk store's index at the size that an amount "
        'of images makes, with made-up chunks',
    )
    table.add_argument(
        '--logical',
        default='1TiB',
        metavar='SIZE',
        help='such as 1TiB or 50GiB (default: %(default)s)',
    )
    upkeep = which.add_parser(
        'upkeep',
        help='what a node pays each period, and a peer for each '
        'request, with made-up images and records',
    )
    for name, many, what in (
        ('images', 100_000, 'that are held'),
        ('records', 250_000, "with the images'"),
        ('chunks', 500_000, 'of an image on its way'),
        ('packs', 4000, ''),
    ):
        upkeep.add_argument(
            f'--{name}',
            type=int,
            default=many,
            help=f'{what} (default: %(default)s)'.strip(),
        )
    upkeep.add_argument(
        '--made',
        type=Path,
        metavar='DIR',
        help='keep the made-up records there for next time',
    )
    swarm = which.add_parser(
        'ipfs',
        help='images in IPFS, in the geo store, and in the geo store '
        'over IPFS blocks: two sites on links of one shape, and '
        'a crowd',
    )
    swarm.add_argument(
        '--quick',
        action='store_true',
        help='a small image, one round, three sites, links '
        'that are not shaped',
    )
    swarm.add_argument(
        '--images',
        metavar='DIR',
        help='Debian images, made there with '
        'tools/make-images if need be (default: files of '
        'this machine)',
    )
    swarm.add_argument(
        '--rounds',
        type=int,
        default=5,
        help='between two sites (default: %(default)s)',
    )
    swarm.add_argument(
        '--crowd',
        type=int,
        default=10,
        metavar='SITES',
        help='sites of the crowd; 0: none (default: %(default)s)',
    )
    swarm.add_argument(
        '--crowd-rounds', type=int, default=3, help='(default: %(default)s)'
    )
    node = which.add_parser(
        'ipfs-node',
        help='how fast a node of IPFS gives a file through its '
        'RPC, and what its limit of bytes on their way does',
    )
    node.add_argument(
        '--mib', type=int, default=64, help='of a file (default: %(default)s)'
    )
    node.add_argument(
        '--rounds', type=int, default=3, help='(default: %(default)s)'
    )
    for each in (swarm, node):
        each.add_argument(
            '--wan',
            default='delay=25ms,rate=100mbit',
            metavar='SHAPE',
            help='of the link between two '
            'sites (needs root); empty: not shaped (default: '
            '%(default)s)',
        )
        each.add_argument('--seed', type=int, default=1)
    load = which.add_parser(
        'load',
        help='many clients at once on embedded and Redis metadata '
        "and on Glance's SQL",
        description=_LOAD,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    load.add_argument(
        '--quick',
        action='store_true',
        help='8 clients, gunicorn alone, writes and lists: under two minutes',
    )
    load.add_argument(
        '--serving',
        default='uwsgi:8x1,gunicorn:2x4',
        metavar='PROGRAM:PROCESSESxTHREADS,…',
        help='without uWSGI gunicorn takes its place (default: %(default)s)',
    )
    load.add_argument(
        '--clients',
        default='1,8,16,32',
        metavar='N,N',
        help='(default: %(default)s)',
    )
    load.add_argument(
        '--loads',
        default='writes,shows,lists,mixed,small',
        metavar='LOAD,LOAD',
        help='(default: %(default)s)',
    )
    load.add_argument(
        '--seconds',
        type=float,
        default=2.0,
        help='of each load on each backend in each round '
        '(default: %(default)s)',
    )
    load.add_argument(
        '--rounds', type=int, default=3, help='(default: %(default)s)'
    )
    load.add_argument('--seed', type=int, default=1)
    writers = which.add_parser(
        'writers',
        help='processes that all create images through the data '
        'API at once: rates, waits, and who gets how much',
    )
    writers.add_argument(
        '--processes',
        default='1,8,16',
        metavar='N,N',
        help='(default: %(default)s)',
    )
    writers.add_argument(
        '--seconds',
        type=float,
        default=4.0,
        help='of each backend in each round (default: %(default)s)',
    )
    writers.add_argument(
        '--rounds', type=int, default=3, help='(default: %(default)s)'
    )
    others = [its.add(which) for its in (wancli, placement, cutoff)]
    for each in (store, table, upkeep, swarm, node, load, writers, *others):
        each.add_argument(
            '-f', '--format', choices=('table', 'json'), default='table'
        )
        each.add_argument(
            '--out', type=Path, metavar='DIR', help='folder for the results'
        )
    return made
