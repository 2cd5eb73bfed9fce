# SPDX-License-Identifier: Apache-2.0
"""Labs of two sites, paris and rennes, on each kind of metadata backend.

rennes reaches a shared database through relays, which tests can cut.
"""

import contextlib
import re
from unittest import mock

from tests.support.servers import (
    cockroach,
    mariadb,
    metadata_backends,
    servers,
)
from tests.support.servers.links import Links
from tests.support.sites import labs

ADMIN = 'root:demo:admin'
PER_SITE = ('sqlite', 'redis', 'mariadb')


class BackendLab(labs.Lab):
    """A lab that knows its backend.

    :ivar database_links: the relays from rennes to the shared database
    """

    def __init__(self, directory, backend):
        super().__init__(directory)
        self.workers = 1
        self.backend = backend
        self.database_links = []

    @contextlib.contextmanager
    def database_disconnected(self, fault):
        """Disconnect rennes from the shared database, if there is one.

        :param fault: ``refused`` breaks connections and refuses new ones;
            ``silent`` keeps them open and delivers no data until the end
        """
        with contextlib.ExitStack() as stack:
            for link in self.database_links:
                stack.enter_context(
                    link.refusing() if fault == 'refused' else link.silent()
                )
            yield


def _metadata(backend, stack):
    """Return the value of the lab's ``--metadata`` for an empty backend."""
    if backend in PER_SITE:
        return backend
    if backend == 'shared-redis':
        server = servers.RedisServer(*servers.RedisServer.DURABLE)
        stack.callback(server.stop)
        return f'{server.url}?shared=true'
    if backend == 'sql-postgresql':
        return f'sql+{cockroach.durable_server().native_database()}'
    if backend == 'sql-galera':
        cluster = contextlib.contextmanager(mariadb.galera_cluster)
        return f'sql+{stack.enter_context(cluster())[0].database()}'
    if backend == 'sql':
        return f'sql+{cockroach.database()}'
    return metadata_backends.url(backend, None)


@contextlib.contextmanager
def running(backend, directory, options=(), defaults=(), **arguments):
    """Start a lab, and stop it afterwards.

    :param options: lines for the section ``[glance_geo]``
    :param defaults: lines for the section ``[DEFAULT]``
    :param arguments: passed to ``Lab.up``
    """
    from geolab import databases

    lab, links, direct_url = (
        BackendLab(directory, backend),
        Links(),
        databases.url,
    )

    def relay(address):
        lab.database_links.append(links.to(int(address[1])))
        return f'127.0.0.1:{lab.database_links[-1].port}'

    with contextlib.ExitStack() as stack:
        stack.callback(links.stop)
        metadata = _metadata(backend, stack)
        relayed = re.sub(r'127\.0\.0\.1:(\d+)', relay, metadata)

        def url(lab, metadata, site, sites):
            value = relayed if site == 'rennes' else metadata
            return direct_url(lab, value, site, sites)

        with mock.patch.object(databases, 'url', url):
            lab.up(
                ['paris', 'rennes'],
                metadata=metadata,
                extra=[*defaults, '[glance_geo]', *options, '[DEFAULT]'],
                **arguments,
            )
        stack.callback(lab.down)
        yield lab


def has_replica(lab, site, image):
    """Return True if a site reports a complete replica of an image."""
    response = labs.Client(lab, site, ADMIN).http.get(
        f'/v2/geo/images/{image}/replicas'
    )
    return response.status_code == 200 and any(
        row['site'] == site and row['state'] == 'complete'
        for row in response.json()['replicas']
    )
