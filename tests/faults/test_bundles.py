# SPDX-License-Identifier: Apache-2.0
"""Bundle creation and import with full disks, damage and interruptions."""

import errno
import itertools
import json
import os
from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.disk import free_space
from glance_geo.operations import bundle_files, site_inventory
from glance_geo.replication.pki import ca
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.session import WriteSession
from glance_geo.store.download import ImageReader, NoSource
from tests.support import bundles
from tests.support.agents import IMAGE, data_of
from tests.support.bundles import (
    OTHER,
    chunk_files,
    create,
    delete,
    import_at,
    is_listed,
    make,
    opened,
    read,
)
from tests.support.migrations import command, killed
from tests.support.packs import flip_data

pytestmark = pytest.mark.system

authority, sites = bundles.authority, bundles.sites  # fixtures


def test_a_medium_gets_the_images_that_fit(sites, tmp_path, monkeypatch):
    paris, rennes = sites
    create(paris, IMAGE, data_of(900_000), geo_policy='everywhere')
    monkeypatch.setattr(
        free_space, 'free', lambda path: free_space.RESERVE + 800_000
    )
    with pytest.raises(errors.DiskFull, match='no image fits'):
        make(paris, rennes, tmp_path / 'usb')
    assert not chunk_files(tmp_path / 'usb')
    create(paris, OTHER, data_of(300_000)[::-1], geo_policy='everywhere')
    result = make(paris, rennes, tmp_path / 'usb')
    assert (result.images, result.omitted) == (1, [IMAGE])
    assert 300_000 < result.chunk_bytes < 310_000
    assert import_at(rennes, tmp_path / 'usb', 'paris').images == [OTHER]
    # Use a second medium, with the site's current inventory.
    monkeypatch.undo()
    has = tmp_path / 'has.geo'
    site_inventory.write(has, 'rennes', rennes.records, rennes.store)
    result = make(paris, rennes, tmp_path / 'next', holdings=has)
    assert 900_000 < result.chunk_bytes < 910_000 and not result.omitted
    assert IMAGE in import_at(rennes, tmp_path / 'next', 'paris').images


def test_a_site_that_can_not_sign_writes_no_image(
    sites, tmp_path, monkeypatch
):
    paris, rennes = sites
    create(paris, IMAGE, b'x', geo_policy='everywhere')
    monkeypatch.setattr(paris.credentials.signer, 'sign', lambda text: None)
    with pytest.raises(
        errors.ConfigurationInvalid, match='unsupported key type'
    ):
        make(paris, rennes, tmp_path / 'usb')
    assert not chunk_files(tmp_path / 'usb')


def test_p9_damaged_source_image_is_reported_at_creation(sites, tmp_path, rng):
    """The damage is reported before the medium is shipped."""
    paris, rennes = sites
    data = rng.randbytes(400_000)
    create(paris, IMAGE, data, geo_policy='everywhere')
    create(paris, OTHER, b'x', geo_policy='everywhere')
    flip_data(paris.store.directory.packs, data, 200_000)
    result = make(paris, rennes, tmp_path / 'usb')
    assert (result.images, result.unavailable) == (2, [IMAGE])
    assert import_at(rennes, tmp_path / 'usb', 'paris').incomplete == [IMAGE]


def test_p1_unreadable_chunk_file_does_not_block_others(
    sites, tmp_path, monkeypatch
):
    paris, rennes = sites
    for image, data in ((IMAGE, data_of(900_000)), (OTHER, b'x' * 9)):
        create(paris, image, data, geo_policy='everywhere')
    monkeypatch.setattr(bundle_files, 'CHUNKS_MAXIMUM', 9)
    make(paris, rennes, tmp_path / 'usb')
    worn = chunk_files(tmp_path / 'usb')[0]
    real = bundle_files.open_file

    def read(most):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    def opened(path):
        file = real(path)
        if path != worn:
            return file
        return SimpleNamespace(name=file.name, read=read, close=file.close)

    monkeypatch.setattr(bundle_files, 'open_file', opened)
    result = import_at(rennes, tmp_path / 'usb', 'paris')
    assert result.damaged == [f'{worn}: Input/output error']
    assert result.incomplete and result.stored_bytes > 300_000
    # Creating the bundle again replaces the unreadable file.
    size = len(chunk_files(tmp_path / 'usb'))
    make(paris, rennes, tmp_path / 'usb')
    assert len(chunk_files(tmp_path / 'usb')) == size
    monkeypatch.undo()
    result = import_at(rennes, tmp_path / 'usb', 'paris')
    assert {*result.images} == {IMAGE, OTHER} and not result.damaged


def test_creation_resumes_after_medium_was_full(sites, tmp_path, monkeypatch):
    paris, rennes = sites
    data = data_of(2_000_000)
    create(paris, IMAGE, data, geo_policy='everywhere')
    monkeypatch.setattr(bundle_files, 'CHUNKS_MAXIMUM', 16)
    written = bundle_files.write_chunks
    left = [3]

    def full(*arguments):
        if not left[0]:
            raise errors.DiskFull('full')
        left[0] -= 1
        return written(*arguments)

    monkeypatch.setattr(bundle_files, 'write_chunks', full)
    with pytest.raises(errors.DiskFull):
        make(paris, rennes, tmp_path / 'usb')
    with pytest.raises(errors.BundleInvalid, match='no completed bundle'):
        opened(rennes, tmp_path / 'usb', 'paris')
    there = {p.name: p.stat().st_ino for p in chunk_files(tmp_path / 'usb')}
    assert len(there) == 2
    left[0] = 99
    result = make(paris, rennes, tmp_path / 'usb')
    assert 700_000 < result.reused_bytes < result.chunk_bytes
    now = {p.name: p.stat().st_ino for p in chunk_files(tmp_path / 'usb')}
    assert there.items() < now.items()
    import_at(rennes, tmp_path / 'usb', 'paris')
    assert read(rennes, IMAGE) == data


def test_p3_image_that_does_not_fit_is_not_imported(sites, tmp_path):
    paris, rennes = sites
    large = create(paris, IMAGE, data_of(3_000_000), geo_policy='everywhere')
    create(paris, OTHER, data_of(200_000)[::-1], geo_policy='everywhere')
    make(paris, rennes, tmp_path / 'usb')
    rennes.store.limit = 2_000_000
    result = import_at(rennes, tmp_path / 'usb', 'paris')
    assert result.images == [OTHER]
    assert 'is free for replicas' in result.rejected[IMAGE]
    assert result.stored_bytes < 210_000
    assert rennes.store.find_image_id([IMAGE], large) is None
    rennes.store.limit = 0
    assert set(import_at(rennes, tmp_path / 'usb', 'paris').images) == {
        IMAGE,
        OTHER,
    }


def test_p3_full_store_still_imports_deletions(sites, tmp_path):
    """Deletions are needed to free space."""
    paris, rennes = sites
    create(paris, IMAGE, data_of(900_000), geo_policy='everywhere')
    make(paris, rennes, tmp_path / 'usb')
    import_at(rennes, tmp_path / 'usb', 'paris')
    delete(paris, IMAGE)
    create(paris, OTHER, data_of(300_000)[::-1], geo_policy='everywhere')
    make(paris, rennes, tmp_path / 'next')
    rennes.store.limit = 500_000
    result = import_at(rennes, tmp_path / 'next', 'paris')
    assert (
        'reserved for uploads' in result.store_full_error
        or 'is reached' in result.store_full_error
    )
    assert result.incomplete == [OTHER] and not is_listed(rennes, IMAGE)
    rennes.store.release_obsolete(IMAGE, frozenset(), deleted=True)
    rennes.store.collect()
    rennes.store.open_packs.close()
    rennes.store.compact()
    assert import_at(rennes, tmp_path / 'next', 'paris').images == [OTHER]


class Interrupted(BaseException):
    """The process ends here."""


def test_p1_interrupted_import_can_be_repeated(sites, tmp_path, monkeypatch):
    paris, rennes = sites
    data = data_of(2_000_000)
    create(paris, IMAGE, data, geo_policy='everywhere')
    monkeypatch.setattr(bundle_files, 'CHUNKS_MAXIMUM', 8)
    make(paris, rennes, tmp_path / 'usb')
    commit, left = WriteSession.commit, [0]

    def counted(self, *arguments):
        if not left[0]:
            raise Interrupted
        left[0] -= 1
        return commit(self, *arguments)

    monkeypatch.setattr(WriteSession, 'commit', counted)
    for allowed in itertools.count(5):
        left[0] = allowed
        try:
            result = import_at(rennes, tmp_path / 'usb', 'paris')
            break
        except Interrupted:
            # An image is listed only once it is readable, and garbage
            # collection keeps its chunks until then.
            assert not is_listed(rennes, IMAGE)
            rennes.store.collect()
    assert allowed > 6 and result.stored_bytes < 1_500_000
    assert read(rennes, IMAGE) == data


# -- as an operator does it --------------------------------------------------
CONF = """\
[DEFAULT]
enabled_backends = geo:geo
[glance_geo]
site_name = {site}
peers = {other}@127.0.0.1:9
metadata_backend = sqlite:///{folder}/m.db
fence_dir = {folder}
agent_socket = {folder}/none.sock
ca_file = {folder}/ca.crt
cert_file = {folder}/site.crt
key_file = {folder}/site.key
[geo]
geo_store_datadir = {folder}/chunks
"""


def open_site(site, folder):
    """Open and return the record store and chunk store of a site."""
    return (
        RecordStore(
            open_backend(f'sqlite:///{folder}/m.db'),
            site,
            fence_dir=str(folder),
        ),
        ChunkStore(folder / 'chunks', f'geo at {site}/{site}'),
    )


def test_p1_commands_that_are_killed_are_repeated(tmp_path, authority):
    """At sites whose agents do not run."""
    configs = {}
    for site, other in (('paris', 'rennes'), ('rennes', 'paris')):
        folder = tmp_path / site
        ca.create_node(authority, folder, site, site, ['127.0.0.1'])
        configs[site] = folder / 'glance-api.conf'
        configs[site].write_text(
            CONF.format(site=site, other=other, folder=folder)
        )
    data = data_of(700_000)
    records, store = open_site('paris', tmp_path / 'paris')
    uploads.create(
        records, store, 'paris', IMAGE, data, geo_policy='everywhere'
    )
    store.close()
    records.backend.close()
    usb = str(tmp_path / 'usb')
    for site, steps, arguments in (
        ('paris', (1, 4), ('create', '--for', 'rennes', usb)),
        ('rennes', (0, 1), ('import', usb)),
    ):
        for step in steps:
            killed(configs[site], step, 'bundle', *arguments)
        result = json.loads(
            command(configs[site], 'bundle', *arguments, '-f', 'json')
        )
    assert (result['images'], result['records']) == ([IMAGE], 1)
    records, store = open_site('rennes', tmp_path / 'rennes')
    (manifest,) = read_image_info(records.get('image', IMAGE)).manifests
    stream, _ = ImageReader(store, IMAGE, manifest, NoSource()).read()
    assert b''.join(stream) == data
    store.close()
    records.backend.close()
