# SPDX-License-Identifier: Apache-2.0
"""Conformance tests for stores with signed locations, run through
glance_store.

Keys authorize new locations. They are not needed for a location that the
metadata already lists.
"""

import dataclasses
import io
import uuid

import glance_store
import pytest
import webob.exc
from glance_store import exceptions, location, multi_backend
from oslo_config import cfg
from oslo_db import options as db_options

from glance_geo.assembly import stores
from glance_geo.conf import location_keys
from glance_geo.core import errors
from glance_geo.core.images import location as geo_location
from tests.support.servers import kubo

_CONF = """\
[DEFAULT]
enabled_backends = {name}:{kind}
[glance_store]
default_backend = {name}
[{name}]
{options}
[glance_geo]
site_name = paris
agent_socket =
metadata_backend = sql
location_keys_file = {directory}/location.keys
"""


@pytest.fixture(scope='module')
def node(tmp_path_factory):
    kubo.skip_if_unavailable()
    daemon = kubo.Kubo(tmp_path_factory.mktemp('ipfs') / 'n').start()
    yield daemon
    daemon.kill()


class Store:
    """A Glance store and its key file."""

    def __init__(self, directory, name, rng):
        self.name = name
        self.keys = directory / 'location.keys'
        self._rng = rng

    def new_key(self):
        """Replace all keys with a new key."""
        self.keys.write_text(
            f'{uuid.uuid4().hex} {self._rng.randbytes(32).hex()}\n'
        )

    def add(self, data):
        image = str(uuid.uuid4())
        return glance_store.add_with_multihash(
            multi_backend.CONF,
            image,
            io.BytesIO(data),
            len(data),
            self.name,
            'sha512',
        )[0]

    def read(self, url):
        return b''.join(glance_store.get(url, self.name)[0])

    def size(self, url):
        """Get the size, as Glance does for each location that a user sets."""
        return glance_store.get_size_from_uri_and_backend(url, self.name)

    def delete(self, url):
        return glance_store.delete(url, self.name)


@pytest.fixture(params=['geo', 'ipfs'])
def store(request, tmp_path, monkeypatch, rng):
    name, options = 'geo', f'geo_store_datadir = {tmp_path}/chunks'
    if request.param == 'ipfs':
        ipfs_node = request.getfixturevalue('node')
        name, options = (
            'swarm',
            (
                f'ipfs_api = {ipfs_node.site["ipfs_api"]}/http\n'
                f'ipfs_auth_file = {ipfs_node.directory}/etc/keys/ipfs.auth'
            ),
        )
    (tmp_path / 'glance-api.conf').write_text(
        _CONF.format(
            name=name, kind=request.param, options=options, directory=tmp_path
        )
    )
    conf = cfg.ConfigOpts()
    conf.register_opt(cfg.DictOpt('enabled_backends'))
    db_options.set_defaults(conf)
    conf(['--config-file', str(tmp_path / 'glance-api.conf')])
    for module in (multi_backend, location):
        monkeypatch.setattr(module, 'CONF', conf)
    monkeypatch.setattr(location_keys, '_GRACE_SECONDS', 0.0)
    signed_store = Store(tmp_path, name, rng)
    signed_store.new_key()
    glance_store.register_store_opts(conf)
    glance_store.create_multi_stores(conf)
    return signed_store


def test_p3_a_listed_location_is_read_and_deleted_without_its_key(store, rng):
    data = rng.randbytes(100_000)
    url = store.add(data)
    store.new_key()
    assert store.read(url) == data
    store.keys.unlink()
    assert store.read(url) == data
    store.delete(url)


def test_an_upload_without_metadata_reports_when_to_retry(store, monkeypatch):
    """The outage begins after Glance's last call of the data API."""

    def fail(conf, image):
        raise errors.BackendUnavailable('connection refused')

    monkeypatch.setattr(stores, 'check_upload_zone', fail)
    with pytest.raises(webob.exc.HTTPServiceUnavailable) as caught:
        store.add(b'data')
    assert caught.value.headers['Retry-After'] == '5'


def test_p7_setting_a_location_needs_a_key_of_this_site(store):
    url = store.add(b'mine')
    assert store.size(url) == 4
    store.new_key()
    with pytest.raises(exceptions.BadStoreUri):
        store.size(url)
    fresh = store.add(b'another')
    assert store.size(fresh) == 7
    parsed = geo_location.parse(fresh)
    for change in (
        {'signature': '0' * 40},
        {'image': str(uuid.uuid4())},
        {'nonce': '1' * 16},
        {'store': 'other'},
    ):
        with pytest.raises(exceptions.BadStoreUri):
            store.size(dataclasses.replace(parsed, **change).uri)


def test_an_unknown_location_format_gives_a_clear_error(store):
    """Glance also parses the location to delete or save the image."""
    scheme = store.add(b'x').partition(':')[0]
    for url in (f'{scheme}://of/a/later/release', f'{scheme}://'):
        with pytest.raises(
            exceptions.RemoteServiceUnavailable, match='site paris'
        ):  # 503, with the text
            store.read(url)
        with pytest.raises(exceptions.BadStoreUri):
            store.size(url)
        store.delete(url)
        glance_store.set_acls_for_multi_store(url, store.name)
