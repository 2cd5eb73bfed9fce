# SPDX-License-Identifier: Apache-2.0
"""An image file becomes a node's replica only if it is the image's data."""

import hashlib
import os
from pathlib import Path

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.operations.seeding import Seeder
from tests.support import agents
from tests.support.agents import IMAGE, read_local

authority = agents.authority  # a fixture
sites = agents.idle_sites  # a fixture
running_sites = agents.sites  # a fixture
DATA = agents.data_of(2_500_000) + bytes(300_000) + b'end'
CORRUPT = DATA[:-1] + b'?'


@pytest.fixture
def rennes(sites):
    """A site with the record of a private image, but none of its data."""
    paris, rennes = sites
    rennes.manifest = paris.create(DATA)
    rennes.records.merge(paris.records.get('image', IMAGE))
    change(rennes, owner='demo')
    set_data(
        rennes,
        os_hash_algo='sha512',
        os_hash_value=hashlib.sha512(DATA).hexdigest(),
    )
    return rennes


@pytest.fixture
def file(tmp_path):
    path = tmp_path / 'image.raw'
    path.write_bytes(DATA)
    return path


def change(site, **fields):
    site.records.update('image', IMAGE, lambda _: fields)


def set_data(site, **values):
    data = uploads.fields('paris', IMAGE, bytes(32), len(DATA))['data']
    change(site, data=data | values)


def seed(site, path, site_wide=False, progress=lambda *_: None):
    agent = agents.Commands(site)
    return Seeder(
        site.name, site.records, site.store, site_wide, agent, progress
    ).seed(IMAGE, path)


def during_storing(action):
    """Return a progress callback that acts once, early in the second pass."""
    pending = [action]
    return lambda label, *_: label == 'store' and pending and pending.pop()()


def is_empty(site):
    return not site.store.replicas() and not site.store.used_bytes()


def test_a_file_becomes_an_evictable_replica_once(rennes, file):
    assert seed(rennes, file) > 0
    rennes.store.collect()
    assert read_local(rennes, IMAGE) == DATA
    assert len(rennes.store.cached_replicas()) == 1
    assert seed(rennes, file) == 0


@pytest.mark.parametrize(
    'content, has_hash, message',
    [
        (DATA[:-1], True, f'has {len(DATA) - 1} bytes, but the image has'),
        (CORRUPT, True, 'its sha512 hash differs'),
        (CORRUPT, False, 'its chunks differ'),
    ],
    ids=['truncated', 'corrupt', 'corrupt, and no hash'],
)
def test_p2_a_wrong_file_stores_nothing(
    rennes, file, content, has_hash, message
):
    if not has_hash:
        set_data(rennes)
    file.write_bytes(content)
    with pytest.raises(errors.ConfigurationInvalid, match=message):
        seed(rennes, file)
    assert is_empty(rennes)


def test_other_chunk_boundaries_store_nothing(rennes, file, monkeypatch):
    monkeypatch.setattr('glance_geo.core.images.chunker.AVERAGE', 16384)
    with pytest.raises(errors.ConfigurationInvalid, match='other chunks'):
        seed(rennes, file)
    assert is_empty(rennes)


def test_only_a_regular_file_is_opened(rennes, tmp_path):
    os.mkfifo(tmp_path / 'pipe')
    for name, message in {'pipe': 'not a regular', 'none': 'No such'}.items():
        with pytest.raises(errors.ConfigurationInvalid, match=message):
            seed(rennes, tmp_path / name)


def test_a_queued_image_is_refused(sites, file):
    paris, _ = sites
    paris.records.create('image', IMAGE, lambda _: {'name': 'queued'})
    with pytest.raises(errors.ConfigurationInvalid, match='not active'):
        seed(paris, file)
    assert is_empty(paris)


def test_an_image_without_data_in_the_geo_store_is_refused(rennes, file):
    location = uploads.fields('paris', IMAGE, bytes(32), 0)['loc:1']
    change(rennes, **{'loc:1': location | {'url': 'http://example.org/a'}})
    with pytest.raises(errors.ConfigurationInvalid, match='type geo'):
        seed(rennes, file)
    uploads.delete(rennes.records, IMAGE)
    with pytest.raises(errors.ConfigurationInvalid, match='not active'):
        seed(rennes, file)
    assert is_empty(rennes)


@pytest.mark.parametrize(
    'properties', [{'geo_zones': 'paris'}, {'geo_policy': 'local'}]
)
def test_p7_placement_applies_to_a_file(rennes, file, properties):
    rennes.place(**properties)
    with pytest.raises(errors.PlacementForbidden, match='not allowed at site'):
        seed(rennes, file)
    assert is_empty(rennes)


@pytest.mark.parametrize(
    'action, message',
    [
        (lambda site, file: site.place(geo_zones='paris'), 'not allowed'),
        (lambda site, file: uploads.delete(site.records, IMAGE), 'not active'),
        (lambda site, file: file.write_bytes(CORRUPT), 'changed while'),
    ],
)
def test_a_change_after_the_check_leaves_no_replica(
    rennes, file, action, message
):
    progress = during_storing(lambda: action(rennes, file))
    with pytest.raises(errors.GeoError, match=message):
        seed(rennes, file, progress=progress)
    rennes.store.collect()
    assert is_empty(rennes)


@pytest.mark.parametrize(
    'visibility, site_wide, is_shared',
    [
        ('private', False, False),
        ('public', False, True),
        ('private', True, True),
    ],
)
def test_p7_the_deduplication_scope_applies(
    rennes, file, visibility, site_wide, is_shared
):
    change(rennes, visibility=visibility)
    seed(rennes, file, site_wide)
    for project, can_reuse in ('demo', True), ('other', is_shared):
        session = rennes.store.session(project)
        assert (not session.unknown([rennes.manifest])) is can_reuse
        session.abort()


def test_a_partial_replica_is_completed_in_its_own_domain(rennes, file):
    rennes.store.add_replica(IMAGE, rennes.manifest, 'previous-owner')
    seed(rennes, file)
    assert read_local(rennes, IMAGE) == DATA


def test_p2_undetected_damage_is_repaired_at_the_home_site(sites, file):
    paris, _ = sites
    paris.create(DATA)
    (pack,) = Path(paris.store.path).rglob('*.pack')
    with pack.open('r+b') as opened:
        opened.seek(pack.stat().st_size // 2)
        opened.write(b'damage')
    assert 0 < seed(paris, file) < len(DATA) / 10
    assert read_local(paris, IMAGE) == DATA
    assert not paris.store.cached_replicas(), 'the upload became evictable'


def test_a_full_store_keeps_nothing(rennes, file):
    rennes.store.limit = 500_000
    with pytest.raises(errors.StoreFull, match='does not fit'):
        seed(rennes, file)
    assert is_empty(rennes)


@pytest.mark.system
def test_p5_a_running_download_ends(running_sites, file, rng):
    paris, rennes, _ = running_sites
    data = rng.randbytes(20_000_000)
    file.write_bytes(data)
    incoming = rennes.agent.transfers.traffic.incoming
    incoming.set_limits({'paris': RateSchedule(100_000)})
    paris.create(data, geo_policy='sites', geo_sites='rennes')
    agents.wait(lambda: incoming.state().total_bytes('paris') > 100_000)
    seed(rennes, file)
    agents.wait(lambda: not agents.fetches_of(rennes).running())
    assert incoming.state().total_bytes('paris') < len(data) / 2
