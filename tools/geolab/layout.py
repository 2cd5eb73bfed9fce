# SPDX-License-Identifier: Apache-2.0
"""Write a site's configuration files, as an operator would."""

import configparser
import dataclasses
import sys
from pathlib import Path

from geolab.processes import LabError

_CONF = """\
[DEFAULT]
{source}enabled_backends = {backends}
enabled_import_methods = [glance-direct,web-download,copy-image]
worker_self_reference_url = {endpoint}
use_stderr = true
{extra}

{geo}[glance_store]
default_backend = {default}

{stores}
[os_glance_staging_store]
filesystem_store_datadir = {directory}/staging

[os_glance_tasks_store]
filesystem_store_datadir = {directory}/tasks

[oslo_concurrency]
lock_path = {directory}/run

{database}[paste_deploy]
flavor = lab
config_file = {directory}/etc/glance-api-paste.ini
"""
SHORT_TIMERS = 'sync_interval = 2\npeer_timeout = 5\n'
"""Below the defaults, so that sites notice a cut or a heal sooner."""
_SOURCE = """\
# These two lines, and the section they name, are all that makes a stock
# Glance a geo-distributed one.
config_source = glance_geo
"""
_GEO = """\
[glance_geo]
driver = glance_geo
site_name = {site}
metadata_backend = {metadata}
agent_socket = {directory}/run/agent.sock
fence_dir = {directory.parent}/run
listen = {listen}
peers = {peers}
ca_file = {directory}/etc/keys/ca.crt
cert_file = {directory}/etc/keys/site.crt
key_file = {directory}/etc/keys/site.key
location_keys_file = {directory}/etc/keys/location.keys
{timers}
"""
_STORES = {
    'geo': """\
[geo]
geo_store_datadir = {directory}/chunks
store_description = Chunk store of site {site}
""",
    'file': """\
[file]
filesystem_store_datadir = {directory}/files
""",
    'web': '[web]\n',
    'swarm': """\
[swarm]
store_description = IPFS node of site {site}
ipfs_api = {ipfs_api}/http
ipfs_auth_file = {directory}/etc/keys/ipfs.auth
ipfs_timeout = {ipfs_timeout:g}
""",
}
_KINDS = {'geo': 'geo', 'file': 'file', 'web': 'http', 'swarm': 'ipfs'}


@dataclasses.dataclass(frozen=True)
class Stores:
    """The Glance stores that every site has.

    :ivar names: any of geo, file, web (read-only HTTP) and swarm (IPFS)
    :ivar ipfs_timeout: seconds after which a block is considered missing
    :ivar default: the store that receives uploads; None means the first
    """

    names: tuple[str, ...] = ('geo',)
    ipfs_timeout: float = 5.0
    default: str | None = None

    @property
    def uses_ipfs(self):
        return 'swarm' in self.names

    @property
    def backends(self):
        return ','.join(f'{name}:{_KINDS[name]}' for name in self.names)

    def sections(self, **values):
        """Return the stores' sections."""
        return '\n'.join(
            _STORES[name].format(ipfs_timeout=self.ipfs_timeout, **values)
            for name in self.names
        )


GEO = Stores()
SQL = 'sql+'
_CONVERT = """
[image_import_opts]
image_import_plugins = [image_conversion]

[image_conversion]
output_format = raw
"""


def shipped_paste(code=None):
    """Return the path of the paste file that Glance ships.

    :param code: see ``Lab.code``
    """
    import glance

    for root in (
        code or Path(sys.prefix),
        Path(sys.prefix),
        Path(glance.__file__).parents[4],
        Path('/'),
    ):
        path = root / 'etc' / 'glance' / 'glance-api-paste.ini'
        if path.exists():
            return path
    raise LabError('glance-api-paste.ini is not where Glance installs it')


def _write_paste(path, geo_api=False, code=None, has_cache=False):
    paste = configparser.ConfigParser(interpolation=None)
    paste.optionxform = str  # type: ignore
    paste.read(shipped_paste(code))
    paste['composite:glance-api-lab'] = dict(paste['composite:glance-api'])
    paste['composite:api']['lab'] = (
        'cors http_proxy_to_wsgi versionnegotiation labtoken context '
        + ('cache ' if has_cache else '')
        + ('egg:glance_geo#geo rootapp' if geo_api else 'rootapp')
    )
    if geo_api:
        paste['app:healthcheck']['backends'] += ',glance_geo'
    paste['filter:labtoken'] = {
        'paste.filter_factory': 'geolab.tokens:filter_factory'
    }
    with open(path, 'w') as file:
        paste.write(file)


def add_peer(directory, site, address):
    """Add ``site@address`` to ``peers`` in the configuration of a site."""
    path = directory / 'etc' / 'glance-api.conf'
    before, option, rest = path.read_text().partition('\npeers = ')
    comma = '' if rest.startswith('\n') else ','
    path.write_text(f'{before}{option}{site}@{address}{comma}{rest}')


def write_site(
    directory,
    site,
    endpoint,
    listen,
    peers,
    metadata,
    stores,
    ipfs_api,
    convert,
    extra,
    code=None,
    stock=False,
    timers=SHORT_TIMERS,
    has_cache=False,
):
    """Write a site's configuration.

    :param peers: {site: (host, port)}
    :param metadata: URL of a metadata backend, or ``sql+`` and an SQLAlchemy
        URL for Glance's own database
    :param convert: convert imported images to raw
    :param extra: additional lines for ``[DEFAULT]``
    :param code: see ``Lab.code``; such a site does not serve /v2/geo, which
        older commits lack
    :param stock: omit glance_geo; use a file store, and the store ``web`` if
        ``stores`` has it
    :param timers: see ``Lab.timers``
    :param has_cache: enable Glance's image cache
    """
    template = _CONF.replace('{source}', '' if stock else _SOURCE)
    template = template.replace('{geo}', '' if stock else _GEO)
    if stock:
        stores = Stores(('file', *({'web'} & {*stores.names})))
    if has_cache:
        extra = (f'image_cache_dir = {directory}/cache', *extra)
    for name in ('etc', 'run', 'log', 'staging', 'tasks'):
        (directory / name).mkdir(parents=True, exist_ok=True)
    (directory / 'run').chmod(0o750)
    (directory / 'etc' / 'glance-api.conf').write_text(
        template.format(
            site=site,
            directory=directory,
            endpoint=endpoint,
            listen=listen,
            metadata='sql' if metadata.startswith(SQL) else metadata,
            database=(
                f'[database]\nconnection = {metadata.removeprefix(SQL)}\n\n'
                if metadata.startswith(SQL)
                else ''
            ),
            extra='\n'.join(extra),
            timers=timers,
            backends=stores.backends,
            default=stores.default or stores.names[0],
            stores=stores.sections(
                directory=directory, site=site, ipfs_api=ipfs_api
            )
            + (_CONVERT if convert else ''),
            peers=','.join(
                f'{name}@{host}:{port}' for name, (host, port) in peers.items()
            ),
        )
    )
    paste = directory / 'etc' / 'glance-api-paste.ini'
    _write_paste(paste, not (stock or code), code, has_cache)
    # Keep the client from reading the user's or the system's clouds.yaml.
    (directory / 'etc' / 'clouds.yaml').write_text('clouds: {}\n')
