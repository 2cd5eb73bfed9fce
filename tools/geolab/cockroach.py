# SPDX-License-Identifier: Apache-2.0
"""Run a CockroachDB cluster with one node and one region per lab site.

The cluster runs in insecure mode, because it listens only on this machine.
This module follows CockroachDB's documentation and has not been tested with a
real ``cockroach`` program.
"""

import shutil

from geolab.processes import LabError

_CACHE = '--cache=64MiB', '--max-sql-memory=64MiB'
_DATABASE = 'glance'
ROLE = 'cockroach'


def binary():
    """Return the path of ``cockroach``.

    :raises LabError: it is not installed
    """
    path = shutil.which('cockroach')
    if path is None:
        raise LabError(
            '--metadata cockroachdb needs a cockroach program on '
            'PATH (22.2 or later); it is not installed here'
        )
    return path


def nodes(sites):
    """Return {site: (host, SQL port, HTTP port)} of the cluster's nodes."""
    return {
        name: (site['addresses'][-1], *site['cockroach_ports'])
        for name, site in sites.items()
    }


def start_command(name, directory, cluster):
    """Return the command that starts a site's node."""
    host, sql, http = cluster[name]
    join = ','.join(f'{host}:{port}' for host, port, _ in cluster.values())
    return [
        binary(),
        'start',
        '--insecure',
        f'--store={directory}/cockroach',
        f'--listen-addr={host}:{sql}',
        f'--http-addr={host}:{http}',
        f'--locality=region={name}',
        f'--join={join}',
        *_CACHE,
    ]


def init_commands(cluster):
    """Return the commands that initialize the cluster and its database."""
    host, sql, _ = next(iter(cluster.values()))
    server = '--insecure', f'--host={host}:{sql}'
    return (
        [binary(), 'init', *server],
        [
            binary(),
            'sql',
            *server,
            '--execute',
            f'CREATE DATABASE IF NOT EXISTS {_DATABASE}',
        ],
    )


def url(name, cluster):
    """Return a site's URL: its own node first, then the others."""
    order = [name, *(other for other in cluster if other != name)]
    hosts = '&'.join(
        f'host={cluster[site][0]}:{cluster[site][1]}' for site in order
    )
    return (
        f'sql+cockroachdb+psycopg2://root@/{_DATABASE}?{hosts}&sslmode=disable'
    )
