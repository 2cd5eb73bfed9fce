# SPDX-License-Identifier: Apache-2.0
"""A real Keystone for a lab, in which every site is a region.

``central``: it runs at the first site. The others reach it over their link to
that site, so that they lose it when the link is cut.

``per-site``: every site runs one, with the same Fernet keys and a copy of the
same database, so that a token from one is valid at all. Later changes to one
database are not replicated.
"""

import importlib.util
import json
import shutil
import sys
import typing
from urllib.parse import urlsplit

import requests
from cryptography.fernet import Fernet

from geolab import accounts, isolation, planning, processes
from geolab.processes import LabError

ROLE = 'keystone'
# The mode in which all sites use the first site's Keystone.
CENTRAL = 'central'
# The mode in which each site runs a Keystone.
PER_SITE = 'per-site'
MODES = CENTRAL, PER_SITE
LIMITS_ON = 'use_keystone_limits = true'
_PORT = 5000

_CONF = """\
[DEFAULT]
use_stderr = true
[database]
connection = sqlite:///{directory}/keystone.db
sqlite_synchronous = false
[cache]
# With a single process, an in-memory cache is never stale.
enabled = true
backend = oslo_cache.dict
[identity]
# The minimum for bcrypt, because the lab's passwords are not secret.
password_hash_rounds = 4
[token]
expiration = 86400
[fernet_tokens]
key_repository = {directory}/keys
[fernet_receipts]
key_repository = {directory}/keys
[credential]
key_repository = {directory}/keys
"""
# One request at a time: SQLite refuses concurrent writers.
_GUNICORN = """\
wsgi_app = 'keystone.wsgi.api:application'
bind = '{listen}'
timeout = 0
graceful_timeout = 3
loglevel = 'warning'
"""
_SERVICE_USER = """\
auth_type = v3password
auth_url = {internal}
username = glance
password = {password}
user_domain_id = default
region_name = {site}"""
_GLANCE = f"""
[keystone_authtoken]
{_SERVICE_USER}
project_name = service
project_domain_id = default
www_authenticate_uri = {{public}}
service_token_roles_required = true
http_connect_timeout = 60
http_request_max_retries = 0

[oslo_limit]
{_SERVICE_USER}
system_scope = all
valid_interfaces = internal
timeout = 60
endpoint_id = {{endpoint_id}}
"""


class Addresses(typing.TypedDict):
    """The addresses of a site's Keystone.

    :ivar public: URL for the shell that started the lab
    :ivar internal: URL for processes at the site
    :ivar listen: host and port, or None if Keystone runs at another site
    """

    public: str
    internal: str
    listen: str | None


def add_to_plan(plan, mode):
    """Give each site of a lab's plan its ``Addresses``, as ``keystone``."""
    if mode not in MODES:
        raise LabError(f'--keystone {mode}: use {" or ".join(MODES)}')
    if importlib.util.find_spec('keystone') is None:
        raise LabError('--keystone needs Keystone: pip install keystone')
    sites, ports = plan['sites'], planning.free_ports()
    on_loopback = plan['links']['kind'] == 'relay'
    first = next(iter(sites))
    for name, site in sites.items():
        port = next(ports) if on_loopback else _PORT
        if mode == PER_SITE or name == first:
            host = urlsplit(site['endpoint']).hostname
            public = f'http://{host}:{port}/v3'
            listen = f'{host if on_loopback else "0.0.0.0"}:{port}'
        else:
            host = site['peers'][first][0]
            public, listen = sites[first][ROLE]['public'], None
            if on_loopback:
                route = name, first, port, urlsplit(public).port
                plan['links']['routes'].append(route)
        site[ROLE] = Addresses(
            public=public, internal=f'http://{host}:{port}/v3', listen=listen
        )


def hosts(sites):
    """Return the names of the sites at which a Keystone runs."""
    return [
        name
        for name, site in sites.items()
        if site.get(ROLE) and site[ROLE]['listen']
    ]


def client_environment(name, site):
    """Return the variables that log ``openstack`` in as admin at a site."""
    if not site.get(ROLE):
        return {'OS_AUTH_TYPE': 'none', 'OS_ENDPOINT': site['endpoint']}
    return {
        **accounts.environment('admin'),
        'OS_AUTH_URL': site[ROLE]['internal'],
        'OS_INTERFACE': 'internal',
        'OS_REGION_NAME': name,
    }


def install(directory, sites):
    """Write the files of a lab's Keystones, and configure Glance to use them.

    Files of an earlier Keystone are replaced, because the catalogue contains
    port numbers. Projects keep their IDs, and therefore their images.
    """
    key = Fernet.generate_key()
    for name in hosts(sites):
        _write_files(directory / name / ROLE, sites[name][ROLE]['listen'], key)
    first, *others = (directory / name / ROLE for name in hosts(sites))
    _fill_database(first, sites)
    for other in others:
        shutil.copy(first / 'keystone.db', other)
    for name, site in sites.items():
        _configure_glance(directory / name / 'etc', name, site[ROLE])


def _write_files(directory, listen, key):
    shutil.rmtree(directory, ignore_errors=True)
    (directory / 'keys').mkdir(mode=0o700, parents=True)
    (directory / 'keys' / '0').write_bytes(key)
    (directory / 'keystone.conf').write_text(_CONF.format(directory=directory))
    (directory / 'gunicorn.conf.py').write_text(
        _GUNICORN.format(listen=listen)
    )


def _fill_database(directory, sites):
    interfaces = 'public', 'internal'
    catalogue = {
        name: {
            'identity': {
                interface: site[ROLE][interface] for interface in interfaces
            },
            'image': dict.fromkeys(interfaces, site['endpoint']),
        }
        for name, site in sites.items()
    }
    result = processes.run(
        [
            *(sys.executable, '-m', 'geolab.keystone_database'),
            str(directory / 'keystone.conf'),
            json.dumps(catalogue),
        ]
    )
    if result.returncode:
        raise LabError(
            f"cannot create Keystone's database: {result.stderr.strip()}"
        )


def _configure_glance(etc, name, addresses):
    with open(etc / 'glance-api.conf', 'a') as file:
        file.write(
            _GLANCE.format(
                site=name,
                password=accounts.PASSWORD,
                endpoint_id=accounts.endpoint_id('image', name, 'public'),
                **addresses,
            )
        )
    paste = etc / 'glance-api-paste.ini'
    paste.write_text(paste.read_text().replace(' labtoken ', ' authtoken '))


def command(lab, name):
    """Return (argv, environment) of the Keystone of a site."""
    if name not in hosts(lab.sites):
        raise LabError(f'{name} has no Keystone of its own')
    directory = lab.directory / name / ROLE
    return (
        # Pass gunicorn's arguments in the environment, or Keystone would parse
        # them.
        [sys.executable, '-m', 'gunicorn'],
        {
            **isolation.environment(directory),
            'GUNICORN_CMD_ARGS': f'--config "{directory}/gunicorn.conf.py"',
            'OS_KEYSTONE_CONFIG_DIR': str(directory),
            'PYTHONWARNINGS': 'ignore',
        },
    )


def _request(method, url, **options):
    """Send a request without the proxies of the environment."""
    with requests.Session() as session:
        session.trust_env = False
        return session.request(method, url, **options)


def responds(site):
    """Return whether a site's Keystone is up."""
    try:
        return _request('GET', site[ROLE]['public'], timeout=5).ok
    except requests.RequestException:
        return False


def token(site, user):
    """Return a new token of a user, scoped to the user's project.

    :param site: the ``sites.json`` entry of the site whose Keystone issues the
        token
    :raises requests.RequestException: Keystone is down or rejects the request
    """
    domain = {'domain': {'id': 'default'}}
    credentials = {'name': user, 'password': accounts.PASSWORD, **domain}
    project = {'name': accounts.USERS[user].project, **domain}
    identity = {'methods': ['password'], 'password': {'user': credentials}}
    response = _request(
        'POST',
        f'{site[ROLE]["public"]}/auth/tokens',
        json={'auth': {'identity': identity, 'scope': {'project': project}}},
        timeout=120,
    )
    response.raise_for_status()
    return response.headers['X-Subject-Token']
