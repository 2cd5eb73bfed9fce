# SPDX-License-Identifier: Apache-2.0
"""A stolen edge site cannot read or destroy other sites' image data (P10).

The thief knows all metadata, has the location key, and signs any record.
"""

import contextlib
import types

import pytest
from geolab import uploads
from glance.context import RequestContext

from glance_geo.core import errors
from glance_geo.core.images import manifest
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.roles import Role
from glance_geo.db import api
from glance_geo.operations import referenced_data
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.rpc.messages import LeaseResponse
from glance_geo.store.download import ImageReader
from tests.support import manual_sync
from tests.support.agents import (
    IMAGE,
    Site,
    data_of,
    has_complete_replica,
    read,
)

ALIAS = '00000000-2222-3333-4444-555555555555'
RESTORED = 'ffffffff-2222-3333-4444-555555555555'
DATA = data_of(600_000)


@pytest.fixture
def cloud(tmp_path, authority):
    """Yield a core site, an honest edge site and a stolen edge site."""
    roles = {'paris': Role.CORE, 'shop': Role.EDGE, 'thief': Role.EDGE}
    sites = {
        name: Site(name, tmp_path, authority, role=role)
        for name, role in roles.items()
    }
    for site in sites.values():
        site.serve()
    for site in sites.values():
        site.connect([peer for peer in sites.values() if peer is not site])
        site.agent.contacts.publisher.announce()
    manual_sync.sync_sites(sites)
    sites['thief'].records._signatures.check_write = lambda *_: None
    yield list(sites.values())
    for site in sites.values():
        site.stop()


def send(source, *targets, image=IMAGE, kind='image'):
    record = source.records.sign(source.records.get(kind, image))
    for target in targets:
        target.records.receive(record, source.name)


def properties(**values):
    return {
        f'prop:{name}': {'value': value, 'removed': False}
        for name, value in values.items()
    }


def create_alias(site, root, named=IMAGE, origin=IMAGE, id=ALIAS, **changes):
    """Create an image whose location has the image ID ``named``."""
    fields = uploads.fields(site.name, named, root, len(DATA)) | changes
    extra = {'moved_from': origin} if origin else {}
    site.records.create('image', id, lambda _: fields, extra)


def create_with_manifest(site, root, *blobs):
    """Create an image with a handmade manifest; return the root's hash."""
    session = site.store.session()
    name, *_ = map(session.put_blob, (root, *blobs))
    session.commit((ALIAS, name, '0' * 16))
    create_alias(site, name, ALIAS, None)
    return name


def can_get(site, source, image, root, chunk=None):
    """Return True if a source sends a chunk, by default the root itself."""
    peer = site.agent.peers[source.name]
    try:
        with peer.chunks(image, root, [chunk or root]) as frames:
            return any(list(frames))
    except errors.PeerRefused:
        return False


def try_pull(site, image, root):
    with contextlib.suppress(errors.GeoError):
        site.agent.chunks._fetcher.pull(image, root)


def info(site, image=IMAGE):
    return read_image_info(site.records.get('image', image))


def grant_all_leases(site, *names):
    """Make the named sites the only reachable ones; they grant any lease."""

    class Grantor:
        def __init__(self, name):
            self.site = name

        def call(self, route, request):
            return LeaseResponse([True] * len(request.replicas))

    site.agent.chunks.evictor._grantors = types.SimpleNamespace(
        lease_grantors=lambda *_: [Grantor(name) for name in names]
    )


def forge_shards(thief, target, image, sites, each):
    decision = {'sites': sites, 'why': 'forged', 'each': each}
    thief.records.update('placement', image, lambda _: {'decision': decision})
    send(thief, target, image=image, kind='placement')


# -- aliases ------------------------------------------------------------------
@pytest.mark.parametrize('is_deleted', [False, True])
@pytest.mark.parametrize(
    ('named', 'origin'), [(IMAGE, None), (IMAGE, IMAGE), (ALIAS, IMAGE)]
)
def test_p10_an_alias_is_rejected(cloud, named, origin, is_deleted):
    paris, _, thief = cloud
    root = paris.create(DATA, geo_policy='local')
    if is_deleted:
        uploads.delete(paris.records, IMAGE)
    create_alias(thief, root, named, origin)
    with pytest.raises(errors.RecordUnauthorized):
        send(thief, paris, image=ALIAS)
    assert not any(can_get(thief, paris, id, root) for id in (IMAGE, ALIAS))


def test_p10_an_alias_of_a_restored_image_is_rejected(cloud):
    paris, _, thief = cloud
    create_alias(paris, bytes(32), id=RESTORED)
    create_alias(thief, bytes(32))
    with pytest.raises(errors.RecordUnauthorized, match='only the home'):
        send(thief, paris, image=ALIAS)


def test_p10_an_early_countersigned_alias_grants_nothing(cloud):
    paris, shop, thief = cloud
    root = shop.create(DATA, geo_policy='local')
    create_alias(thief, root)
    send(thief, paris, image=ALIAS)
    paris.records.update('image', ALIAS, lambda _: {'name': 'countersigned'})
    send(paris, shop, image=ALIAS)
    assert not can_get(thief, shop, ALIAS, root)
    uploads.delete(shop.records, IMAGE)
    assert not can_get(thief, shop, IMAGE, root)


def test_only_the_home_among_edge_sites_restores_an_image(cloud):
    paris, shop, other = cloud
    del other.records._signatures.check_write
    root = shop.create(DATA, geo_policy='local')
    uploads.delete(shop.records, IMAGE)
    send(shop, paris, other)
    with pytest.raises(errors.WriteForbidden, match='only the home'):
        create_alias(other, root)
    create_alias(shop, root)
    send(shop, paris, image=ALIAS)
    assert read(paris, root) == DATA


@pytest.mark.parametrize('data', [DATA, b'other'], ids=['same', 'different'])
def test_the_loser_of_an_honest_collision_stays_readable(cloud, data):
    paris, shop, _ = cloud
    paris.create(DATA)
    root = shop.create(data)
    send(paris, shop)
    _, moved = shop.records.images_of(IMAGE)
    send(shop, paris, image=moved.id)
    assert read(paris, root) == data


def test_p10_a_location_cannot_name_a_file_at_other_sites(cloud):
    paris, _, thief = cloud
    value = uploads.fields('thief', ALIAS, bytes(32), 1)['loc:1']
    value['url'] = f'file:///var/lib/glance/images/{IMAGE}'
    create_alias(thief, bytes(32), origin=None, **{'loc:1': value})
    with pytest.raises(errors.RecordUnauthorized, match='site-local'):
        send(thief, paris, image=ALIAS)


# -- hashes -------------------------------------------------------------------
@pytest.mark.parametrize('is_first', [False, True])
def test_p10_a_root_hash_is_not_deduplicated(cloud, is_first):
    paris, shop, thief = cloud
    root = paris.create(DATA, geo_policy='sites', geo_sites='shop')
    send(paris, shop)
    create_alias(thief, root, ALIAS, None)
    send(thief, paris, shop, image=ALIAS)
    for image in (ALIAS, IMAGE) if is_first else (IMAGE, ALIAS):
        try_pull(shop, image, root)
    assert has_complete_replica(shop, root)
    assert not can_get(thief, shop, ALIAS, root)


@pytest.mark.parametrize('as_segment', [False, True])
def test_p10_a_root_is_not_sent_as_part_of_another_image(cloud, as_segment):
    paris, _, thief = cloud
    root = paris.create(DATA, geo_policy='local')
    builder = manifest.ManifestBuilder()
    segments = [*builder.add(manifest.Extent(60, root)), *builder.finish()]
    forged = builder.root()[:-32] + root if as_segment else builder.root()
    outer = create_with_manifest(thief, forged, *segments)
    send(thief, paris, image=ALIAS)
    try_pull(paris, ALIAS, outer)
    assert can_get(thief, paris, ALIAS, outer)
    assert not can_get(thief, paris, ALIAS, outer, root)
    assert not paris.store.view([ALIAS], outer).load_stored([root])
    assert not paris.store.collect().blocked
    assert read(paris, root) == DATA


def test_an_image_that_looks_like_a_root_is_readable(cloud):
    paris, shop, _ = cloud
    data = manifest.ManifestBuilder().root()
    root = paris.create(data)
    send(paris, shop)
    assert read(shop, root) == data


def test_an_identical_image_is_readable(cloud):
    paris, shop, _ = cloud
    root = shop.create(DATA)
    uploads.create(paris.records, paris.store, 'paris', ALIAS, DATA)
    send(paris, shop, image=ALIAS)
    reader = ImageReader(shop.store, ALIAS, root, shop.agent.storage)
    assert b''.join(reader.read()[0]) == DATA


def test_p10_placement_records_and_deletion_grant_nothing(cloud):
    paris, _, thief = cloud
    root = paris.create(DATA, geo_policy='replicas', geo_zones='paris')
    forge_shards(thief, paris, IMAGE, ['thief'], 0)
    assert not can_get(thief, paris, IMAGE, root)
    assert not paris.agent.chunk_handlers._bases('thief', [(IMAGE, root)])
    api.DataAPI(paris.records, api.NoAgent()).image_update(
        RequestContext(is_admin=True, overwrite=False),
        IMAGE,
        {'status': 'pending_delete'},
        purge_props=True,
    )
    assert not can_get(thief, paris, IMAGE, root)


# -- destruction --------------------------------------------------------------
def test_p10_an_alias_does_not_publish_or_release_the_data(cloud):
    paris, _, thief = cloud
    root = paris.create(DATA)
    paris.store.share(IMAGE, 'project')
    create_alias(thief, root, visibility='public')
    send(thief, paris, image=ALIAS)
    paris.agent.chunks.release(info(paris, ALIAS))
    assert all(ref.domain for ref in paris.store.refs.all(IMAGE))
    uploads.delete(paris.records, ALIAS)
    paris.store.refs.queue_check(IMAGE, root, '0' * 16)
    paris.agent.chunks.release(info(paris, ALIAS))
    paris.store.collect()
    assert read(paris, root) == DATA


@pytest.mark.parametrize('image', [IMAGE, ALIAS])
def test_p10_false_shards_do_not_trim_the_home(cloud, image):
    paris, _, thief = cloud
    root = paris.create(DATA)
    send(paris, thief)
    create_alias(thief, root)
    spread = properties(geo_policy='spread', geo_replicas='1')
    thief.records.update('image', image, lambda _: spread)
    send(thief, paris, image=image)
    forge_shards(thief, paris, image, ['paris', 'thief'], 1)
    grant_all_leases(paris, 'thief')
    with contextlib.suppress(errors.ImageDataUnavailable):
        paris.agent.chunks.evictor.trim_to_shard(image, root)
    paris.agent.chunks.collector.collect(always=True)
    assert has_complete_replica(paris, root)


@pytest.mark.parametrize('second', ['paris', 'another-edge'])
def test_p10_one_edge_lease_does_not_permit_an_eviction(cloud, second):
    paris, shop, _ = cloud
    root = paris.create(DATA)
    send(paris, shop)
    try_pull(shop, IMAGE, root)
    grant_all_leases(shop, 'thief')
    with pytest.raises(errors.ReplicaRequired, match='only thief granted'):
        shop.agent.chunks.evictor.evict_image(IMAGE)
    grant_all_leases(shop, 'thief', second)
    assert shop.agent.chunks.evictor.evict_image(IMAGE)


def test_p10_an_alias_does_not_make_a_restored_image_evictable(cloud):
    paris, _, thief = cloud
    root = thief.create(DATA)
    send(thief, paris)
    try_pull(paris, IMAGE, root)
    create_alias(thief, root)
    send(thief, paris, image=ALIAS)
    uploads.delete(paris.records, IMAGE)
    create_alias(paris, root, id=RESTORED)
    assert not paris.agent.chunks.evictor.evictable()


@pytest.mark.parametrize('is_home', [False, True])
def test_p10_narrowing_removes_no_replica(cloud, is_home):
    paris, _, thief = cloud
    home, other = (thief, paris) if is_home else (paris, thief)
    root = home.create(DATA)
    send(home, other)
    try_pull(paris, IMAGE, root)
    thief.place(geo_policy='local', geo_zones='thief')
    send(thief, paris)
    grant_all_leases(paris, 'thief')
    paris.agent.storage.watcher.run_once()
    paris.agent.chunks.collector.collect(always=True)
    assert has_complete_replica(paris, root)
    assert bool(paris.agent.chunks.evictor.evictable()) == is_home


# -- malformed values ---------------------------------------------------------
def test_p10_a_malformed_manifest_does_not_block_garbage_collection(cloud):
    paris, _, thief = cloud
    root = create_with_manifest(thief, b'not a manifest')
    thief.agent.chunk_handlers._seeder.find_unlisted = lambda *_: []
    send(thief, paris, image=ALIAS)
    try_pull(paris, ALIAS, root)
    assert not paris.store.view([ALIAS], root).missing([root])
    assert not paris.store.collect().blocked


def odd_images():
    """Yield (fields, former ID) with values that only a thief would write."""
    value = uploads.fields('thief', ALIAS, bytes(32), 1)['loc:1']
    del value['deleted_at']
    trashed = {'deleted': True, 'deleted_at': 1 << 57, 'seen': {}}
    yield {'loc:1': value | {'removed': True}, 'deletion': trashed}, ALIAS
    for url in (
        'geo:',
        'ipfs://b?store=a&image=b&nonce=c&proof=d',
        'http://[',
    ):
        yield {'loc:1': value | {'url': url}}, ALIAS
    for text in (None, '', '\0', '../a.b', '[', 'é' * 1024):
        yield dict.fromkeys(('home', 'owner', 'name'), text), ALIAS
        yield {'loc:1': value | {'url': 'http://a'}}, text
        for policy in ('sites', 'spread', 'replicas', text):
            for name in ('geo_sites', 'geo_zones', 'geo_replicas'):
                yield properties(geo_policy=policy, **{name: text}), ALIAS
    for size in (None, 0, (1 << 63) - 1):
        data = {'status': 'active', 'size': size}
        yield {'data': data, **properties(geo_policy='spread')}, ALIAS
    yield {'data': {}, 'deletion': {}}, ALIAS


def test_p10_odd_values_do_not_stop_controllers_or_listings(cloud, caplog):
    paris, _, thief = cloud
    for number, (fields, origin) in enumerate(odd_images()):
        id = f'odd.{number}'
        root = manifest.name_of(id.encode())
        create_alias(thief, root, ALIAS, origin, id, **fields)
        send(thief, paris, image=id)
        sites = [[], ['paris'], ['paris', '.']][number % 3]
        forge_shards(thief, paris, id, sites, [0, 1 << 62][number % 2])
    report = {'image': ALIAS, 'site': 'thief', 'node': 'paris'}
    report |= {'manifest': 'not hex', 'here': 2, 'total': 1, 'stored': 0}
    id = f'{ALIAS}.thief'
    thief.records.update('holding', id, lambda _: {'holding': report})
    send(thief, paris, image=id, kind='holding')

    paris.agent.storage.watcher.run_once()
    paris.agent.storage.placement.reconcile()
    paris.agent.chunks.collector.collect(always=True)
    replica_status.complete_at(paris.records)
    assert list(
        referenced_data.list_locations(paris.records, 'paris', 'paris', False)
    )
    assert api.DataAPI(paris.records, api.NoAgent()).image_get_all(
        RequestContext(is_admin=True, overwrite=False)
    )
    assert not paris.agent.chunks.controller.queue.failures()
    assert not [entry for entry in caplog.records if entry.exc_info]
