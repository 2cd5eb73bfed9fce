# SPDX-License-Identifier: Apache-2.0
"""Configure and start the metadata backends of a lab's sites.

A *central* database runs at the last site, and the other sites reach it over
their links to that site. ``central+URL`` uses a gateway to make an external
server appear at the last site.
"""

import glob
import hashlib
import shutil
import socket
from urllib.parse import urlsplit

from geolab import cockroach, galera, gateways, layout, mariadb, processes
from geolab.processes import LabError, program

ROLE = 'database'
BY_ADDRESS = 'central+'
_PORT = 7000
_URLS = {
    'sqlite': 'sqlite:///{directory}/metadata.db',
    'redis': 'redis://127.0.0.1:{port}',
    'cockroachdb': '',
    **dict.fromkeys(galera.NODES_PER_SITE, ''),
    'central-redis': 'redis://:{password}@{centre}',
    'central-postgresql': (
        'sql+postgresql+psycopg2://glance:{password}@{centre}/postgres'
    ),
    'central-mariadb': 'sql+mysql+pymysql://glance:{password}@{centre}/glance',
}
_PACKAGES = {
    'redis': ('redis-server', 'redis-server'),
    'central-redis': ('redis-server', 'redis-server'),
    'central-postgresql': ('postgres', 'postgresql'),
}


def is_central(metadata):
    return metadata.startswith('central')


def is_shared_sql(metadata):
    """Return True if all sites reach Glance's own tables over their links."""
    if metadata == galera.SHARED:
        return True
    backend_url = _URLS.get(metadata, metadata.removeprefix(BY_ADDRESS))
    return is_central(metadata) and backend_url.startswith(layout.SQL)


def _server(name):
    directories = sorted(glob.glob('/usr/lib/postgresql/*/bin'), reverse=True)
    return shutil.which(name) or shutil.which(
        name, path=':'.join([*directories, '/usr/sbin'])
    )


def check(metadata):
    """Check that this machine can run the backend given by ``--metadata``.

    :raises LabError: the value is invalid, or a required program is missing
    """
    if metadata not in _URLS and '://' not in metadata:
        raise LabError(
            f'--metadata {metadata}: use {", ".join(_URLS)}, or the URL of a '
            'backend that all sites share'
        )
    if metadata == 'cockroachdb':
        cockroach.binary()
    if metadata in (*galera.NODES_PER_SITE, 'central-mariadb'):
        mariadb.check(galera=metadata.startswith('galera'))
    if metadata.startswith(BY_ADDRESS):
        _external_address(metadata)
        gateways.check()
    if metadata in _PACKAGES:
        name, package = _PACKAGES[metadata]
        if not _server(name):
            raise LabError(f'{name} is missing: apt-get install {package}')


def _external_address(metadata):
    """Return HOST:PORT of the external server in ``central+URL``."""
    address = urlsplit(metadata).netloc.rpartition('@')[2]
    if ',' in address or not address.partition(':')[2].isdigit():
        raise LabError('the URL of a central database needs one HOST:PORT')
    return address


def password_of(lab):
    """Derive the database password from the CA key, which all hosts share."""
    key = (lab.directory / 'ca' / 'ca.key').read_bytes()
    return hashlib.sha256(b'database' + key).hexdigest()[:32]


def _central_site(sites):
    """Return the name and the address of the site with a central database."""
    name = list(sites)[-1]
    return name, urlsplit(sites[name]['endpoint']).hostname


def url(lab, metadata, name, sites):
    """Return a site's ``metadata_backend``, or ``sql+`` and its database."""
    if metadata == 'cockroachdb':
        return cockroach.url(name, cockroach.nodes(sites))
    if metadata in galera.NODES_PER_SITE:
        return galera.url(metadata, sites[name], password_of(lab))
    centre = f'{_central_site(sites)[1]}:{_PORT}'
    if metadata.startswith(BY_ADDRESS):
        external_url = metadata.removeprefix(BY_ADDRESS)
        return external_url.replace(_external_address(metadata), centre)
    return _URLS.get(metadata, metadata).format(
        directory=lab.directory / name,
        port=sites[name]['redis_port'],
        centre=centre,
        password=password_of(lab),
    )


def start(lab, metadata, sites, here):
    """Start the database servers, and create Glance's SQL tables if used.

    :param sites: the ``sites`` of the lab's plan
    :param here: the names of the sites that run on this machine
    """
    centre, host = _central_site(sites)
    for name in here:
        start_at_site(lab, metadata, name)
    if metadata == 'cockroachdb':
        _start_cockroach(lab, sites)
    elif metadata == galera.SHARED:
        if len(here) < len(sites):
            raise LabError(f'{metadata} needs all sites on one machine')
        for name in sites if lab.links.netns(centre) else ():
            lab.links.route_to(name)
        galera.start(lab, list(sites), password_of(lab))
    if centre not in here:
        return
    if is_central(metadata):
        lab.links.route_to(centre)
        _start_central(lab, metadata, centre, host)
    if url(lab, metadata, centre, sites).startswith(layout.SQL):
        command = 'glance-manage' if lab.state['stock'] else 'glance-geo'
        conf = lab.directory / centre / 'etc' / 'glance-api.conf'
        argv = [program(command), '--config-file', str(conf), 'db', 'sync']
        processes.check([*lab.inside(centre), *argv])


def start_at_site(lab, metadata, name):
    """Start the database servers that belong to one site, if it has any."""
    if metadata == 'redis':
        start_redis(lab, name)
    elif metadata in ('mariadb', 'galera'):
        galera.start(lab, [name], password_of(lab))


def _redis(data, host, port):
    data.mkdir(exist_ok=True)
    return [
        program('redis-server'),
        *('--port', str(port), '--bind', host, '--dir', str(data)),
        *('--appendonly', 'yes', '--appendfsync', 'always', '--save', ''),
        # The title would overwrite the environment that identifies the
        # process.
        *('--set-proc-title', 'no'),
    ]


def start_redis(lab, name):
    """Start a site's own durable Redis server and wait until it responds."""
    port = lab.sites[name]['redis_port']
    data = lab.directory / name / 'redis'
    lab.spawn(name, 'redis', _redis(data, '127.0.0.1', port))
    ping = [*lab.inside(name), program('redis-cli'), '-p', str(port), 'ping']
    lab.wait(name, 'redis', lambda: 'PONG' in processes.run(ping).stdout)


def _prepare_user(user, directory):
    """Create a user's directory; return a prefix to run as that user."""
    directory.mkdir(exist_ok=True, mode=0o700)
    shutil.chown(directory, user, user)
    return ['setpriv', '--reuid', user, '--regid', user, '--clear-groups']


def _postgresql(directory, host, password):
    user, data = _prepare_user('postgres', directory), directory / 'data'
    if not data.exists():
        (directory / 'password').write_text(password)
        processes.check(
            [
                *(*user, _server('initdb'), '-D', str(data), '-U', 'glance'),
                *('-A', 'scram-sha-256', f'--pwfile={directory}/password'),
                *('-E', 'UTF8', '--no-sync'),
            ]
        )
        (data / 'pg_hba.conf').write_text('host all all all scram-sha-256\n')
    return [
        *(*user, _server('postgres'), '-D', str(data), '-k', ''),
        *('-h', host, '-p', str(_PORT), '-N', '500'),
    ]


def _start_central(lab, metadata, name, host):
    directory, password = lab.directory / ROLE, password_of(lab)
    if metadata == 'central-redis':
        argv = [*_redis(directory, host, _PORT), '--requirepass', password]
    elif metadata == 'central-postgresql':
        argv = _postgresql(directory, host, password)
    elif metadata == 'central-mariadb':
        mariadb.install(directory, password)
        argv = mariadb.command(directory, mariadb.Node(host, _PORT))
    else:
        argv = gateways.out_of_site(
            lab, name, _PORT, _external_address(metadata)
        )
    lab.spawn(name, ROLE, argv)

    def is_listening():
        with socket.socket() as probe:
            return not probe.connect_ex((host, _PORT))

    lab.wait(name, ROLE, is_listening)


def _start_cockroach(lab, sites):
    nodes, first = cockroach.nodes(sites), next(iter(sites))
    for name in sites:
        argv = cockroach.start_command(name, lab.directory / name, nodes)
        lab.spawn(name, cockroach.ROLE, argv)

    def is_done(command):
        result = processes.run([*lab.inside(first), *command])
        return not result.returncode or 'already' in result.stderr

    init, create = cockroach.init_commands(nodes)
    lab.wait(first, cockroach.ROLE, lambda: is_done(init))
    lab.wait(first, cockroach.ROLE, lambda: is_done(create))
