# SPDX-License-Identifier: Apache-2.0
"""Nova's conductor, scheduler and compute service, with Placement.

Usage: ``nova_services.py CELL0_URL CONFIG_FILE...``, in the tox environment
``nova``, in a directory with ``placement.conf``. The services are unmodified,
and share one process instead of a message broker. ``Api`` takes the place of
nova-api: it is served by XML-RPC, at the URL in the file ``url``.
"""

from nova import monkey_patch

monkey_patch.patch(backend='threading')

# ruff: noqa: E402
import json
import os
import sys
import threading
import uuid
from pathlib import Path
from wsgiref import simple_server
from xmlrpc.server import SimpleXMLRPCServer

import nova.conf
import nova.privsep
from nova import config, context, objects, service
from nova.compute import api as compute_api
from nova.db import migration
from oslo_log import log
from placement import wsgi as placement

CONF = nova.conf.CONF
KEY_SPACE = 57


def neutron(environ, start_response):
    """Respond as a Neutron that has no resources of any kind."""
    start_response('200 OK', [('Content-Type', 'application/json')])
    collection = Path(environ['PATH_INFO']).stem.replace('-', '_')
    return [json.dumps({collection: []}).encode()]


def serve(group, application):
    """Serve a WSGI application, and enter it in Nova's configuration."""
    server = simple_server.make_server('127.0.0.1', 0, application)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f'http://127.0.0.1:{server.server_port}'
    CONF.set_override('endpoint_override', url, group)


def create_cells(admin, cell0_url):
    migration.db_sync(database='api')
    urls = {
        objects.CellMapping.CELL0_UUID: cell0_url,
        str(uuid.uuid4()): CONF.database.connection,
    }
    for cell_id, url in urls.items():
        cell = objects.CellMapping(
            admin,
            uuid=cell_id,
            name=cell_id,
            transport_url=CONF.transport_url,
            database_connection=url,
        )
        cell.create()
        with context.target_cell(admin, cell) as targeted:
            migration.db_sync(context=targeted)


def start(name):
    """Start a service, without periodic tasks; return its manager."""
    started = service.Service.create(
        binary=f'nova-{name}', topic=name, periodic_enable=False
    )
    started.start()
    return started.manager


def user():
    return context.RequestContext(
        'alice', 'demo', roles=['member'], auth_token='alice:demo:member'
    )


class Api:
    """Operations on servers. Like nova-api, they do not wait for the end."""

    def __init__(self, compute):
        self._api, self._compute = compute_api.API(), compute

    def _call(self, method, server, *arguments):
        request = user()
        return method(request, self._api.get(request, server), *arguments)

    def create(self, image):
        none = objects.NetworkRequest(network_id='none')
        (server,), _ = self._api.create(
            user(),
            objects.Flavor.get_by_name(user(), 'tiny'),
            image,
            requested_networks=objects.NetworkRequestList(objects=[none]),
            scheduler_hints={},
        )
        return server.uuid

    def state(self, server):
        """Return the server's current task, or else its state."""
        found = self._api.get(user(), server)
        return found.task_state or found.vm_state

    def servers(self):
        found = self._api.get_all(user(), {'deleted': False})
        return [server.uuid for server in found]

    def hard_reboot(self, server):
        self._call(self._api.reboot, server, 'HARD')

    def snapshot(self, server):
        return self._call(self._api.snapshot, server, 'snapshot')['id']

    def delete(self, server):
        self._call(self._api.delete, server)

    def press_key(self, server):
        libvirt = self._compute.driver._host.get_connection()
        libvirt.lookupByUUIDString(server).sendKey(0, 0, [KEY_SPACE], 1)

    def clean_cache(self):
        """Run the periodic task that removes unused bases, to its end."""
        self._compute._run_image_cache_manager_pass(
            context.get_admin_context()
        )


def main(cell0_url, *files):
    os.environ['OS_PLACEMENT_CONFIG_DIR'] = '.'
    application = placement.init_application()
    config.parse_args(['nova', *(f'--config-file={name}' for name in files)])
    log.setup(CONF, 'nova')
    serve('placement', application)
    serve('neutron', neutron)
    nova.privsep.sys_admin_pctxt.set_client_mode(False)  # This is root.
    admin = context.get_admin_context()
    create_cells(admin, cell0_url)
    *_, compute = map(start, ('conductor', 'scheduler', 'compute'))
    objects.host_mapping.discover_hosts(admin)
    objects.Flavor(
        admin, name='tiny', flavorid='1', memory_mb=192, vcpus=1, root_gb=1
    ).create()
    server = SimpleXMLRPCServer(
        ('127.0.0.1', 0), logRequests=False, allow_none=True
    )
    server.register_instance(Api(compute))
    Path('url.new').write_text(f'http://127.0.0.1:{server.server_address[1]}')
    Path('url.new').rename('url')
    server.serve_forever()


if __name__ == '__main__':
    objects.register_all()
    main(*sys.argv[1:])
