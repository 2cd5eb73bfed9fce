# SPDX-License-Identifier: Apache-2.0
"""The ``tools/lab`` command."""

import argparse
import json
import os
import subprocess
import sys

from geolab import accounts, keystone
from geolab.lab import Lab
from geolab.layout import Stores
from geolab.measuring import BUSY, measured
from geolab.processes import LabError


def _parser():
    parser = argparse.ArgumentParser(
        prog='tools/lab',
        description='Run several real glance_geo sites on this machine, '
        'each with an unmodified glance-api and an agent.',
    )
    commands = parser.add_subparsers(
        dest='command', required=True, metavar='COMMAND'
    )

    def add(name, text):
        subparser = commands.add_parser(name, help=text, description=text)
        subparser.add_argument(
            '--dir',
            default=os.environ.get('GLANCE_GEO_LAB_DIR', './lab'),
            metavar='DIR',
            help='lab directory (default: $GLANCE_GEO_LAB_DIR or ./lab)',
        )
        return subparser

    up = add('up', 'start the sites and write DIR/sites.json')
    up.add_argument(
        '--sites',
        default='paris,rennes,nantes',
        help='comma-separated site names (default: %(default)s)',
    )
    up.add_argument(
        '--core',
        action='append',
        metavar='SITE',
        help='make this site a core site; can be given more than once '
        '(default: the first site). The other sites are edge sites.',
    )
    up.add_argument(
        '--metadata',
        default='sqlite',
        help='metadata backend: sqlite; redis or mariadb (one server per '
        'site); galera (three nodes per site); galera-shared or '
        "cockroachdb (a cluster with one node per site, for Glance's own "
        'SQL), or the URL of a backend that all sites share, such as '
        'riak://host:8087 or sql+cockroachdb://... With --wan, you can also '
        'run a central database at the last site: central-redis, '
        'central-postgresql, central-mariadb, or central+URL (default: '
        '%(default)s)',
    )
    up.add_argument(
        '--stock',
        action='store_true',
        help='run Glance without glance_geo, as a baseline; needs a central '
        'SQL database or galera-shared',
    )
    up.add_argument(
        '--wan',
        nargs='?',
        const='',
        metavar='SHAPE',
        help='run each site in a network namespace (needs root). SHAPE sets '
        'the link properties, as in '
        'delay=25ms,jitter=2ms,rate=100mbit,loss=0.1%%,queue=100ms. Add '
        'cc=cubic to select the TCP congestion control (default: that of '
        'this machine)',
    )
    up.add_argument(
        '--keystone',
        nargs='?',
        const=keystone.CENTRAL,
        choices=keystone.MODES,
        help='run a real Keystone with users, unified limits and one region '
        'per site: a single server at the first site (central, the '
        'default), or one server per site',
    )
    up.add_argument(
        '--status-page',
        action='store_true',
        help='enable the status page and metrics of each agent, and print '
        'their URLs',
    )
    up.add_argument(
        '--file-store',
        action='store_true',
        help='add a second store, "file", at every site',
    )
    up.add_argument(
        '--ipfs',
        action='store_true',
        help='run an IPFS node at each site, and add a store "swarm" that '
        'keeps images in it (needs Kubo: $GLANCE_GEO_IPFS, ipfs in $PATH, '
        'or "make kubo")',
    )
    up.add_argument(
        '--convert',
        action='store_true',
        help='convert imported images to raw (needs qemu-img)',
    )
    up.add_argument(
        '--option',
        action='append',
        default=[],
        metavar='NAME=VALUE',
        help='add an option to [DEFAULT] in glance-api.conf; can be given '
        'more than once',
    )
    add('down', 'stop all processes of the lab')
    add('status', 'print the state of the services and links, as JSON')
    add('bytes', 'print the bytes that crossed each link, as JSON')
    add(
        'traffic',
        'print the shape of each link and, for each direction, the '
        'delivered bytes and packets and the lost and dropped packets, as '
        'JSON (labs with --wan)',
    )
    cut = add('cut', 'cut the link between two sites')
    heal = add('heal', 'restore one link, all links of a site, or all links')
    link = add(
        'link', 'change the delay, rate or loss of a link (labs with --wan)'
    )
    isolate = add('isolate', 'cut all links of a site')
    for subparser in (cut, link, isolate):
        subparser.add_argument('a', metavar='SITE')
    for subparser in (cut, link):
        subparser.add_argument('b', metavar='SITE')
        subparser.add_argument(
            '--one-way',
            action='store_true',
            help='affect only traffic from the first site to the second '
            '(labs with --wan)',
        )
    heal.add_argument('a', nargs='?', metavar='SITE')
    heal.add_argument('b', nargs='?', metavar='SITE')
    link.add_argument('shape', nargs='+', metavar='delay=…|rate=…|loss=…|…')
    for name, text in (
        ('kill', 'kill -9 a process of a site'),
        ('start', 'restart a stopped process of a site'),
    ):
        subparser = add(name, text)
        subparser.add_argument('a', metavar='SITE')
        subparser.add_argument(
            'role',
            choices=(
                'glance-api',
                'agent',
                'redis',
                'mariadb',
                'ipfs',
                'keystone',
            ),
        )
    join = add('join', 'add a new edge site to the running lab')
    join.add_argument('a', metavar='SITE')
    join.add_argument(
        '--by',
        required=True,
        metavar='SITE',
        help='core site that lists the new site in its peers option',
    )
    for name, text in (
        ('exec', "run a command with a site's client environment"),
        (
            'measure',
            'run a command like exec, with its output on standard error, and '
            'print its duration, the link traffic and the CPU load of this '
            f'machine as JSON. Above {BUSY:.0%}% CPU load, the measurement is '
            'invalid and the JSON field "invalid" is true',
        ),
    ):
        subparser = add(name, text)
        subparser.add_argument(
            '--user',
            choices=accounts.USERS,
            help='user that openstack authenticates as (labs with '
            '--keystone; default: admin)',
        )
        subparser.add_argument('a', metavar='SITE')
        subparser.add_argument(
            'argv', nargs=argparse.REMAINDER, metavar='-- CMD …'
        )
    return parser


def _show(document):
    print(json.dumps(document, indent=1))


def _stores(arguments):
    names = (
        ['geo'] + ['file'] * arguments.file_store + ['swarm'] * arguments.ipfs
    )
    return Stores(tuple(names))


def _command(lab, arguments):
    argv = arguments.argv[arguments.argv[:1] == ['--'] :]
    if not argv:
        raise LabError(
            f'{arguments.command}: no command; '
            f'tools/lab {arguments.command} SITE -- CMD …'
        )
    return lab.command(arguments.a, argv, arguments.user)


def _measure(lab, arguments):
    command, environment = _command(lab, arguments)
    with measured(lab) as run:
        result = subprocess.run(command, env=environment, stdout=sys.stderr)
    _show({'status': result.returncode, **run.document()})


def _client(lab, site):
    """Return the command line that runs the openstack client at a site."""
    site_info = lab.sites[site]
    if site_info['keystone']:
        options = f'--dir {lab.directory} --user alice'
        return f'tools/lab exec {options} {site} -- openstack'
    return (
        f'openstack --os-auth-type none --os-endpoint {site_info["endpoint"]}'
    )


def _print_pages(lab):
    for site, site_info in lab.sites.items():
        if page := site_info['status_page']:
            print(
                f'{site:12} status page {page}  metrics {site_info["metrics"]}'
            )


def _run(arguments):
    lab = Lab(arguments.dir)
    name = arguments.command
    if name == 'up':
        lab.up(
            [s.strip() for s in arguments.sites.split(',') if s.strip()],
            arguments.metadata,
            arguments.wan,
            _stores(arguments),
            arguments.convert,
            [o.replace('=', ' = ', 1) for o in arguments.option],
            keystone=arguments.keystone,
            status_page=arguments.status_page,
            stock=arguments.stock,
            cores=arguments.core,
        )
        for site in lab.sites:
            print(f'{site:12} {_client(lab, site)} image list')
        _print_pages(lab)
    elif name == 'down':
        lab.down()
    elif name in ('status', 'bytes', 'traffic'):
        _show(getattr(lab, name)())
    elif name == 'cut':
        lab.cut(arguments.a, arguments.b, arguments.one_way)
    elif name == 'isolate':
        lab.isolate(arguments.a)
    elif name == 'join':
        lab.join(arguments.a, arguments.by)
    elif name == 'heal':
        lab.heal(arguments.a, arguments.b)
    elif name == 'link':
        lab.link(arguments.a, arguments.b, arguments.shape, arguments.one_way)
    elif name in ('kill', 'start'):
        getattr(lab, name)(arguments.a, arguments.role)
    elif name == 'measure':
        _measure(lab, arguments)
    else:
        command, environment = _command(lab, arguments)
        os.execvpe(command[0], command, environment)


def main():
    try:
        _run(_parser().parse_args())
    except LabError as error:
        print(f'lab: {error}', file=sys.stderr)
        return 1
    except FileNotFoundError as error:
        print(f'lab: {error.filename}: not found', file=sys.stderr)
        return 1
    return 0
