# SPDX-License-Identifier: Apache-2.0
"""Real sites for tests: the lab, and a plain client of Glance's API."""

import json
import subprocess
import sys

import httpx
from geolab import keystone, processes, services
from geolab.lab import Lab  # noqa: F401
from geolab.layout import Stores  # noqa: F401
from geolab.processes import LabError  # noqa: F401

from glance_geo.core.records.resolution import AVAILABILITY, HOME
from glance_geo.operations import stores
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests import ROOT
from tests.support.harness.polling import poll

SITES = ('paris', 'rennes', 'nantes')
TOOLS = ROOT / 'tools'


def wait(condition, seconds=30, what='not in time'):
    """Return the condition's first true value."""
    value = poll(condition, seconds, 0.05)
    assert value, what
    return value


def serve(directory, names, workers=1, **options):
    """Start a lab and yield it once, for ``yield from`` in a fixture.

    :param workers: processes of each glance-api; each takes seconds to start
    :param options: passed to ``Lab.up``
    """
    lab = Lab(directory)
    lab.workers = workers
    lab.up(names, **options)
    yield lab
    lab.down()


class Client:
    """A user of one site, by its HTTP API."""

    def __init__(self, lab, site, token='alice:demo:member'):
        self.lab, self.site = lab, site
        self.http = httpx.Client(
            base_url=lab.sites[site]['endpoint'],
            timeout=120,
            trust_env=False,
            verify=False,  # Loading certificates is slow, and HTTP has none.
            headers={'X-Auth-Token': token},
            # Gunicorn closes connections after two idle seconds, possibly just
            # as a request arrives that is not safe to retry.
            limits=httpx.Limits(max_keepalive_connections=0),
        )

    def create(self, name='x', data=None, status=201, **values):
        response = self.http.post(
            '/v2/images',
            json={
                'name': name,
                'disk_format': 'raw',
                'container_format': 'bare',
                **values,
            },
        )
        assert response.status_code == status, response.text
        if status != 201:
            return response
        image = response.json()['id']
        if data is not None:
            response = self.upload(image, data)
            assert response.status_code == 204, response.text
        return image

    def upload(self, image, data, **headers):
        return self.http.put(
            f'/v2/images/{image}/file',
            content=data,
            headers={'Content-Type': 'application/octet-stream', **headers},
        )

    def stage(self, image, data):
        return self.http.put(
            f'/v2/images/{image}/stage',
            content=data,
            headers={'Content-Type': 'application/octet-stream'},
        )

    def staged(self, data, **values):
        """Create an image and stage its data; return its ID."""
        image = self.create(**values)
        self.stage(image, data).raise_for_status()
        return image

    def start_import(self, image, method, stores, headers=None, **arguments):
        return self.http.post(
            f'/v2/images/{image}/import',
            json={'method': {'name': method, **arguments}, 'stores': stores},
            headers=headers,
        )

    def import_into(self, image, stores, method='glance-direct'):
        """Import an image, and wait until the task has released its lock."""
        self.start_import(image, method, stores).raise_for_status()
        wait(lambda: {*stores} <= self.stores(image), 120)
        wait(lambda: 'os_glance_import_task' not in self.show(image), 120)
        self.wait_active(image)

    def stores(self, image):
        """Return the names of the stores that have an image at this site."""
        return {*(self.show(image) or {}).get('stores', '').split(',')} - {''}

    def show(self, image):
        response = self.http.get(f'/v2/images/{image}')
        return response.json() if response.status_code == 200 else None

    def listed(self, **query):
        response = self.http.get('/v2/images', params=query)
        assert response.status_code == 200, response.text
        images = response.json()['images']
        for image in images:
            image['tags'].sort()
            # Site-local stores and Glance's own bookkeeping properties differ
            # between sites, and each site computes its own view.
            for name in list(image):
                if name in ('locations', 'stores', 'direct_url') or (
                    name.startswith(('os_glance_', HOME, AVAILABILITY))
                ):
                    del image[name]
        return {image['id']: image for image in images}

    def read(self, image, **headers):
        return self.http.get(f'/v2/images/{image}/file', headers=headers)

    def patch(self, image, *operations):
        return self.http.patch(
            f'/v2/images/{image}',
            content=json.dumps(operations),
            headers={
                'Content-Type': 'application/openstack-images-v2.1-json-patch'
            },
        )

    def set(self, image, **values):
        response = self.patch(
            image,
            *(
                {'op': 'add', 'path': f'/{name}', 'value': value}
                for name, value in values.items()
            ),
        )
        assert response.status_code == 200, response.text

    def delete(self, image):
        return self.http.delete(f'/v2/images/{image}')

    def wait_active(self, image):
        return wait(lambda: (self.show(image) or {}).get('status') == 'active')


def signed_in(lab, site, user):
    """Return a client with a new token from the site's Keystone.

    :param user: one of ``geolab.accounts.USERS``
    """
    return Client(lab, site, keystone.token(lab.sites[site], user))


def openstack(lab, site, *arguments, stdin=None, check=True, user=None):
    """Run the real openstack client at a site; return its output."""
    return command(
        lab, site, 'openstack', *arguments, stdin=stdin, check=check, user=user
    )


def command(lab, site, *arguments, stdin=None, check=True, user=None):
    argv, environment = lab.command(site, arguments, user)
    done = processes.run(argv, environment, stdin=stdin or subprocess.DEVNULL)
    if check:
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout
    return done


def geo_json(lab, site, *arguments):
    """Run glance-geo at a site with ``-f json``; return the parsed output."""
    return json.loads(
        command(lab, site, 'glance-geo', *arguments, '-f', 'json')
    )


def purge(lab, site, image):
    """Wait until an image is in a site's trash, and purge it."""
    trash = (lab, site, 'glance-geo', 'trash')
    wait(lambda: image in command(*trash, 'list', '-f', 'json'), 120)
    command(*trash, 'purge', image)


def empty_trash(lab, site):
    command(lab, site, 'glance-geo', 'trash', 'purge', '--all')


def restart_with(lab, site, role, setup):
    """Restart a Python service of a site, and run test code in it first.

    :param setup: source code that may import ``tests.support``
    """
    service = services.BY_ROLE[role](lab, site)
    paths = [str(TOOLS.parent), str(TOOLS)]
    program = (
        f'import runpy, sys; sys.path[:0] = {paths}\n'
        f'{setup}\n'
        f'del sys.argv[0]; runpy.run_path(sys.argv[0], run_name="__main__")'
    )
    lab.kill(site, role)
    argv = [sys.executable, '-c', program, *service.argv]
    lab.spawn(site, role, argv, service.environment)
    lab.wait(site, role, service.responds)


def figures(lab, site):
    """Return the figures of "glance-geo store show" without a subprocess."""
    store = ChunkStore(lab.directory / site / 'chunks')
    try:
        return stores.get_usage(store)
    finally:
        store.close()


def ask_agent(lab, site, path):
    """Call a site's agent directly, which is faster than a command."""
    agent = LocalAgent(str(lab.directory / site / 'run' / 'agent.sock'))
    return agent.call(path, {})


def collect(lab, site):
    """Do the work of "glance-geo store gc" without a subprocess."""
    return ask_agent(lab, site, '/collect')


def heal(lab, roles):
    """Restore all links, and start the processes of ``roles`` at each site."""
    lab.heal()
    running = processes.running(lab.directory).values()
    for site in lab.sites:
        for role in roles:
            if f'{site}/{role}' not in running:
                lab.start(site, role)
