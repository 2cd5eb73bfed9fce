# SPDX-License-Identifier: Apache-2.0
"""A stolen edge site cannot read or destroy other sites' image data (P10).

The thief knows all metadata, has the location key, and signs any record.
"""

import contextlib
import random
import struct
import time

import pytest
from geolab import uploads
from msgspec.structs import replace

from glance_geo.core import errors
from glance_geo.core.images import chunker, manifest
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.transfer import blocks
from glance_geo.operations.referenced_data import list_locations
from glance_geo.replication.rpc import framing, messages
from tests.support.cloud.replicas import create_and_read, states
from tests.support.image_data import updates
from tests.support.image_data.chunks import IMAGE
from tests.support.records.callers import ADMIN

pytestmark = pytest.mark.hostile

ALIAS = '00000000-2222-3333-4444-555555555555'
RESTORED = 'ffffffff-2222-3333-4444-555555555555'
DATA = random.Random(3).randbytes(600_000)


@pytest.fixture
def cloud(make_cloud):
    """A core site, an honest edge site and a stolen edge site."""
    *_, thief = cloud = make_cloud(
        'paris', 'shop', 'thief', edge=['shop', 'thief']
    )
    thief.records._signatures.check_write = lambda *_: None
    thief.tamper['/v1/leases'] = lambda body: framing.pack(
        {'results': [True for _ in framing.unpack(body)['results']]}
    )
    return cloud


def create(node, data=DATA, **properties):
    """Upload ``IMAGE``, and return the hash of its manifest's root."""
    node.images.create(data, IMAGE, **properties)
    (root,) = read_image_info(node.records.get('image', IMAGE)).manifests
    return root


def send(source, *targets, image=IMAGE, kind='image'):
    record = source.records.sign(source.records.get(kind, image))
    for target in targets:
        target.records.receive(record, source.site)


def properties(**values):
    return {
        f'prop:{name}': {'value': value, 'removed': False}
        for name, value in values.items()
    }


def create_alias(site, root, named=IMAGE, origin=IMAGE, id=ALIAS, **changes):
    """Create an image whose location has the image ID ``named``."""
    fields = uploads.fields(site.site, named, root, len(DATA)) | changes
    extra = {'moved_from': origin} if origin else {}
    site.records.create('image', id, lambda _: fields, extra)


def create_with_manifest(site, root, *blobs):
    """Create an image with a handmade manifest; return the root's hash."""
    session = site.store.session()
    name, *_ = map(session.put_blob, (root, *blobs))
    session.commit((ALIAS, name, '0' * 16))
    create_alias(site, name, ALIAS, None)
    return name


def can_get(site, source, image, root, number=0):
    """Return True if a source sends or relays the first chunk of a block, by
    default the root itself.
    """
    request = messages.BlockRequest(
        image, root, number, messages.pack_mask(1), relays=messages.MAX_RELAYS
    )
    try:
        while (response := site.client(source).block(request)).is_pending:
            time.sleep(1)
    except errors.PeerRefused:
        return False
    return bool(response.chunks)


def try_fetch(node, image):
    """Make a node's agent download an image, if it can."""
    node.attempt('prefetch', image, '--sites', node.site, '--wait', timeout=30)


def forge_shards(thief, image, sites, each):
    decision = {'sites': sites, 'why': 'forged', 'each': each}
    thief.records.update('placement', image, lambda _: {'decision': decision})


def assert_survives(cloud, node, image=IMAGE):
    """Assert that a node keeps its replica, whatever the others have sent."""
    cloud.sleep(90)
    node.run('store', 'gc')
    assert node.has(image)


# -- aliases ------------------------------------------------------------------
def test_p10_aliases_are_rejected(cloud):
    paris, _, thief = cloud
    root = create(paris, geo_policy='local')
    for prefix in ('live', 'dead'):
        for number, names in enumerate(
            [(IMAGE, None), (IMAGE, IMAGE), (ALIAS, IMAGE)]
        ):
            alias = f'{prefix}-{number}'
            create_alias(thief, root, *names, alias)
            with pytest.raises(errors.RecordUnauthorized):
                send(thief, paris, image=alias)
            assert not any(
                can_get(thief, paris, i, root) for i in (IMAGE, alias)
            )
        uploads.delete(paris.records, IMAGE)


def test_p10_an_alias_of_a_restored_image_or_a_file_is_rejected(cloud):
    paris, _, thief = cloud
    create_alias(paris, bytes(32), id=RESTORED)
    create_alias(thief, bytes(32))
    with pytest.raises(
        errors.RecordUnauthorized, match='only the site that created'
    ):
        send(thief, paris, image=ALIAS)
    file = uploads.fields('thief', ALIAS, bytes(32), 1)['loc:1']
    file['url'] = f'file:///var/lib/glance/images/{IMAGE}'
    create_alias(thief, bytes(32), origin=None, id='file', **{'loc:1': file})
    with pytest.raises(errors.RecordUnauthorized, match='site-local'):
        send(thief, paris, image='file')


def test_p10_an_early_countersigned_alias_grants_nothing(cloud):
    paris, shop, thief = cloud
    cloud.isolate(shop)
    root = create(shop, geo_policy='local')
    create_alias(thief, root)
    send(thief, paris, image=ALIAS)
    paris.records.update('image', ALIAS, lambda _: {'name': 'countersigned'})
    send(paris, shop, image=ALIAS)
    cloud.heal()
    assert not can_get(thief, shop, ALIAS, root)
    shop.images.delete(IMAGE)
    assert not can_get(thief, shop, IMAGE, root)


def test_only_the_origin_among_edge_sites_restores_an_image(cloud):
    paris, shop, other = cloud
    del other.records._signatures.check_write
    root = create(shop, geo_policy='local')
    uploads.delete(shop.records, IMAGE)
    send(shop, paris, other)
    with pytest.raises(
        errors.WriteForbidden, match='only the site that created'
    ):
        create_alias(other, root)
    create_alias(shop, root)
    send(shop, paris, image=ALIAS)


@pytest.mark.parametrize('data', [DATA, b'other'], ids=['same', 'different'])
def test_the_loser_of_an_honest_collision_stays_readable(cloud, data):
    paris, shop, _ = cloud
    cloud.isolate(shop)
    create(paris)
    cloud.sleep(1)
    create(shop, data)
    cloud.heal()
    (moved,) = cloud.wait_for(lambda: paris.images.list().keys() - {IMAGE})
    assert paris.images.download(moved) == data


# -- hashes -------------------------------------------------------------------
@pytest.mark.parametrize('order', [(ALIAS, IMAGE), (IMAGE, ALIAS)])
def test_p10_a_root_hash_is_not_deduplicated(cloud, order):
    paris, shop, thief = cloud
    root = create(paris, geo_policy='sites', geo_sites='shop')
    create_alias(thief, root, ALIAS, None)
    send(paris, shop)
    send(thief, paris, shop, image=ALIAS)
    for image in order:
        try_fetch(shop, image)
    assert shop.has(IMAGE)
    assert not can_get(thief, shop, ALIAS, root)


@pytest.mark.parametrize('as_segment', [False, True])
def test_p10_a_root_is_not_sent_as_part_of_another_image(cloud, as_segment):
    paris, _, thief = cloud
    root = create(paris, geo_policy='local')
    builder = manifest.ManifestBuilder()
    segments = [*builder.add(manifest.Extent(60, root)), *builder.finish()]
    forged = builder.root()[:-32] + root if as_segment else builder.root()
    outer = create_with_manifest(thief, forged, *segments)
    send(thief, paris, image=ALIAS)
    try_fetch(paris, ALIAS)
    assert can_get(thief, paris, ALIAS, outer)
    listed = blocks.SEGMENT_LIST if as_segment else blocks.FIRST_CHUNK_LIST
    number = blocks.number_of(listed, 0)
    assert not can_get(thief, paris, ALIAS, outer, number)
    assert not paris.store.view([ALIAS], outer).load_stored([root])
    assert not paris.store.collect().blocked
    assert paris.images.download(IMAGE) == DATA


def test_an_identical_image_and_one_that_looks_like_a_root_are_readable(cloud):
    paris, shop, _ = cloud
    create(shop)
    for data in (DATA, manifest.ManifestBuilder().root()):
        image = paris.images.create(data)
        cloud.sync()
        assert shop.images.download(image) == data


def test_identical_images_are_downloaded_at_the_same_time(cloud):
    """Each needs its own copy of the root, but the chunks are sent once."""
    paris, shop, _ = cloud
    images = [paris.images.create(DATA) for _ in range(8)]
    cloud.sync()
    (root,) = read_image_info(paris.records.get('image', images[0])).manifests
    pull = shop.agent_program.run, shop.agent.transfers.fetcher.pull
    pulls = [cloud.background(*pull, image, root) for image in images]
    cloud.wait_for(lambda: all(future.done() for future in pulls))
    assert not any(future.exception() for future in pulls)
    assert all(map(shop.has, images))
    assert shop.status().transfers.received.total_bytes() < 1.2 * len(DATA)


def test_p10_a_delta_needs_the_right_to_its_base(cloud, rng):
    paris, shop, thief = cloud
    image, _ = updates.create(cloud, paris, rng, 'delta', 1_400_000)
    (base,) = paris.images.list().keys() - {image}
    paris.images.update(base, geo_policy='sites', geo_sites='paris,shop')
    cloud.sleep(5)
    target, offer = (
        (id, *read_image_info(paris.records.get('image', id)).manifests)
        for id in (image, base)
    )
    request = messages.BlockRequest(
        *target,
        blocks.number_of(blocks.FIRST_CHUNK_LIST, 0),
        messages.pack_mask((1 << 24) - 1),
        encoding=blocks.EncodingMode.AUTO,
        bases=[offer],
    )
    for message in (request, replace(request, offset=1)):
        assert shop.client(paris).block(message).encoded
        assert not thief.client(paris).block(message).encoded


def test_p7_one_site_cannot_take_all_relays(cloud):
    paris, shop, thief = cloud
    root, stalled = create(shop), thief.images.create(DATA)
    cloud.sync()
    (other,) = read_image_info(paris.records.get('image', stalled)).manifests
    thief.suspend()
    for mask in range(1, 100):
        request = messages.BlockRequest(
            stalled, other, 0, messages.pack_mask(mask), relays=1
        )
        cloud.background(thief.client(paris).block, request)
    cloud.sleep(1)
    relayed = cloud.background(can_get, shop, paris, IMAGE, root)
    cloud.wait_for(relayed.done, 5)
    assert relayed.result()


def test_p10_placement_records_and_deletion_grant_nothing(cloud):
    paris, _, thief = cloud
    root = create(paris, geo_policy='replicas', geo_zones='paris')
    forge_shards(thief, IMAGE, ['thief'], 0)
    send(thief, paris, kind='placement')
    assert not can_get(thief, paris, IMAGE, root)
    paris.api.db.image_update(
        ADMIN, IMAGE, {'status': 'pending_delete'}, purge_props=True
    )
    assert not can_get(thief, paris, IMAGE, root)


# -- destruction --------------------------------------------------------------
def test_p10_an_alias_does_not_publish_or_release_the_data(cloud):
    paris, _, thief = cloud
    create_alias(thief, create(paris), visibility='public')
    send(thief, paris, image=ALIAS)
    cloud.sleep(15)
    assert all(ref.domain for ref in paris.store.refs.all(IMAGE))
    uploads.delete(paris.records, ALIAS)
    assert_survives(cloud, paris)


@pytest.mark.parametrize('image', [IMAGE, ALIAS])
def test_p10_false_shards_do_not_trim_the_home(cloud, image):
    paris, _, thief = cloud
    root = create(paris)
    send(paris, thief)
    create_alias(thief, root)
    spread = properties(geo_policy='spread', geo_replicas='1')
    thief.records.update('image', image, lambda _: spread)
    forge_shards(thief, image, ['paris', 'thief'], 1)
    send(thief, paris, image=image)
    send(thief, paris, image=image, kind='placement')
    with contextlib.suppress(errors.ImageDataUnavailable):
        evictor = paris.agent.chunks.evictor
        paris.agent_program.run(evictor.trim_to_shard, image, root)
    assert_survives(cloud, paris)


def test_p10_an_eviction_needs_a_core_lease_or_two_edge_leases(make_cloud):
    edges = 'shop', 'thief', 'depot'
    paris, shop, thief, depot = cloud = make_cloud('paris', *edges, edge=edges)
    image = create_and_read(cloud, paris, DATA, shop, thief, depot)
    for grantor in (paris, depot):
        assert shop.images.download(image) == DATA
        paris.stop()
        depot.stop()
        refusal = shop.attempt('image', 'evict', image)
        assert 'only thief granted' in refusal.messages + refusal.text
        grantor.start()
        cloud.sleep(15)
        shop.run('image', 'evict', image)
        assert not shop.has(image)


def evictable(node):
    return node.agent.chunks.evictor.evictable(node.store.images_after('', 99))


def test_p10_an_alias_does_not_make_a_restored_image_evictable(cloud):
    paris, _, thief = cloud
    root = create(thief)
    send(thief, paris)
    assert paris.images.download(IMAGE) == DATA
    create_alias(thief, root)
    send(thief, paris, image=ALIAS)
    uploads.delete(paris.records, IMAGE)
    create_alias(paris, root, id=RESTORED)
    assert not evictable(paris)


@pytest.mark.parametrize('is_home', [False, True])
def test_p10_narrowing_removes_no_replica(cloud, is_home):
    paris, _, thief = cloud
    home = thief if is_home else paris
    image = create_and_read(cloud, home, DATA, paris)
    narrow = properties(geo_policy='local', geo_zones='thief')
    thief.records.update('image', image, lambda _: narrow)
    assert_survives(cloud, paris, image)
    assert bool(evictable(paris)) == is_home


# -- malformed values ---------------------------------------------------------
def test_p10_a_malformed_manifest_does_not_block_garbage_collection(cloud):
    paris, _, thief = cloud
    root = create_with_manifest(thief, b'not a manifest')
    send(thief, paris, image=ALIAS)
    try_fetch(paris, ALIAS)
    assert not paris.store.view([ALIAS], root).missing([root])
    assert not paris.store.collect().blocked


def test_p7_a_small_manifest_that_lists_a_petabyte_does_no_harm(cloud):
    """The record claims less than a megabyte."""
    paris, shop, thief = cloud
    chunk, count, holes, times = b'chunk', 29_000, 25, 20_000
    entry = struct.pack('<I', chunker.MAXIMUM) + manifest.name_of(chunk)
    segment = b'GGS1' + count * entry + holes * b'\xff\xff\xff\xff'
    length = count * chunker.MAXIMUM + holes * ((1 << 31) - 1)
    root = struct.pack('<4sQI', b'GGM1', times * length, times)
    root += times * struct.pack(
        '<QI32s', length, len(segment), manifest.name_of(segment)
    )
    create_with_manifest(thief, root, segment, chunk)
    send(thief, paris, image=ALIAS)
    try_fetch(paris, ALIAS)
    assert states(paris, ALIAS)['paris'] != 'downloading'
    assert 0 < thief.requests.count(messages.BLOCK.path) < 20
    assert paris.store.used_bytes() < 3_000_000
    assert not paris.store.collect().blocked
    create_and_read(cloud, shop, DATA, paris)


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


def test_p10_odd_values_do_not_stop_tasks_or_listings(cloud):
    """The fixture fails if a task of an agent raises an exception."""
    paris, shop, thief = cloud
    shop.stop()
    thief.stop()
    thief.records._signatures.check_write = lambda *_: None
    for number, (fields, origin) in enumerate(odd_images()):
        id = f'odd.{number}'
        root = manifest.name_of(id.encode())
        # Aliases of one image would make each decision read all of them.
        named = f'{number:08}{ALIAS[8:]}'
        former = named if origin == ALIAS else origin
        create_alias(thief, root, named, former, id, **fields)
        send(thief, paris, image=id)
        sites = [[], ['paris'], ['paris', '.']][number % 3]
        forge_shards(thief, id, sites, [0, 1 << 62][number % 2])
        send(thief, paris, image=id, kind='placement')
    report = {'image': ALIAS, 'site': 'thief', 'node': 'paris'}
    report |= {'manifest': 'not hex', 'here': 2, 'total': 1, 'stored': 0}
    id = f'{ALIAS}.thief'
    thief.records.update('holding', id, lambda _: {'holding': report})
    send(thief, paris, image=id, kind='holding')
    cloud.sleep(15)
    paris.run('store', 'gc')
    assert paris.run('image', 'list')
    assert paris.api.db.image_get_all(ADMIN)
    assert list(list_locations(paris.records, 'paris', 'paris', False))
    assert not paris.agent.chunks.controller.queue.failures()
