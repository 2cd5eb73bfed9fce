# SPDX-License-Identifier: Apache-2.0
"""The stored and wire formats of every release must stay readable.

Never regenerate a release's files to make a test pass. See
``tests/data/golden/README.rst``.
"""

import contextlib
import shutil

import pytest
import webob
from geolab import uploads

from glance_geo.conf import location_keys
from glance_geo.core import decisions, errors
from glance_geo.core.images import location
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import name_of
from glance_geo.core.placement import prefetch, replica_set
from glance_geo.core.records import codec, digests, replica_index, validation
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas.model import Replica
from glance_geo.core.roles import Role
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.sql_events import SQLEvent
from glance_geo.core.transfer import encoded_blocks, stats
from glance_geo.db import api
from glance_geo.db.glance_sql import extra_fields
from glance_geo.db.records.fence import Fence
from glance_geo.db.records.local_state import load_round
from glance_geo.db.records.node_registry import BackendNodeRegistry
from glance_geo.operations import barriers, record_files
from glance_geo.operations.backup_images import BackupImageReader
from glance_geo.operations.backups import path_of
from glance_geo.operations.backups import read as read_backup
from glance_geo.replication.cluster import membership, recovery
from glance_geo.replication.pki import ca
from glance_geo.replication.placement.controller import _ExclusionList
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.store.chunks.inventory import PackInventory
from tests.support.golden import (
    backends,
    calls,
    generator,
    identifiers,
    samples,
    schemas,
)
from tests.support.golden.samples import IMAGE, KEYS, NOW_US, UPDATED, load
from tests.support.golden.site import ADMIN, NAMESPACE, PAGE, Site
from tests.support.image_data import backups, chunks
from tests.support.image_data.chunks import read_local
from tests.support.records import conflicts, locations
from tests.support.servers import cockroach, metadata_backends

RELEASES = sorted(
    (path for path in samples.ROOT.iterdir() if path.is_dir()),
    key=lambda path: tuple(map(int, path.name.split('.'))),
)
LATEST = RELEASES[-1]
# The files of 0.9.0 cover only the data that a site may still store.
each_supported_release = pytest.mark.parametrize(
    'release', RELEASES[1:], ids=lambda path: path.name, indirect=True
)
# Release 0.10.0 has these for its invitation tokens. Its agents do not use
# them to talk to members.
REMOVED = {'join', 'JoinResponse', '/invite request', '/invite response'}
ADVICE = 'add golden files, as tests/data/golden/README.rst describes'
# Fields of peer messages that release 0.10.0 sends, but never reads.
REMOVED_FIELDS = {'differences'}


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request, tmp_path):
    """A writable copy of a release's files, with the clock at their date."""
    with samples.fixed_date():
        yield shutil.copytree(request.param, tmp_path / 'release')


@pytest.fixture
def paris(release):
    with samples.fixed_incarnation(), Site(release) as site:
        yield site


def load_supported(path):
    """Return the samples in a file, except those of removed messages."""
    return {k: v for k, v in load(path).items() if k not in REMOVED}


def names(rows):
    return sorted(row['name'] for row in rows)


def assert_includes(current, golden):
    """Assert equality, except that a later release may add keys to a map."""
    if isinstance(golden, dict):
        assert golden.keys() <= current.keys()
        for key, value in golden.items():
            assert_includes(current[key], value)
    elif isinstance(golden, list):
        assert len(current) == len(golden)
        for pair in zip(current, golden, strict=True):
            assert_includes(*pair)
    else:
        assert current == golden


def current_fields(message):
    """Return a recorded message's fields, without ``REMOVED_FIELDS``."""
    if isinstance(message, list):  # fields without names
        return message
    return {k: v for k, v in message.items() if k not in REMOVED_FIELDS}


def assert_catalogue(site):
    db = site.api
    live = {'deleted': False}
    assert names(db.image_get_all(ADMIN, live)) == [
        'golden',
        'queued',
        'updated',
    ]
    image = db.image_get(ADMIN, IMAGE)
    assert_includes(
        image, {'status': 'active', 'owner': 'demo', 'size': 137072}
    )
    assert {p['name']: p['value'] for p in image['properties']}[
        'os_distro'
    ] == 'debian'
    assert db.image_tag_get_all(ADMIN, IMAGE) == ['stable']
    (member,) = db.image_member_find(ADMIN, member='guest')
    assert (member['image_id'], member['status']) == (IMAGE, 'accepted')
    assert barriers.is_deleted(site.records, samples.DELETED, 'demo')
    assert db.task_get(ADMIN, samples.TASK)['input'] == {'from': 'web'}
    assert names(db.metadef_object_get_all(ADMIN, NAMESPACE)) == ['cpu']
    assert names(db.metadef_property_get_all(ADMIN, NAMESPACE)) == ['arch']
    assert names(db.metadef_tag_get_all(ADMIN, NAMESPACE)) == ['fast']
    assert names(db.metadef_resource_type_get_all(ADMIN)) == [
        'OS::Glance::Image'
    ]


def assert_image_data(site):
    assert read_local(site, IMAGE) == samples.CONTENT
    assert read_local(site, UPDATED) == samples.UPDATED_CONTENT


@pytest.mark.parametrize(
    'backend',
    ['sqlite', *backends.LOAD],
    ids={'cockroachdb': cockroach.NAME}.get,
)
def test_p1_a_database_is_read_and_written(release, backend):
    url = None
    if backend != 'sqlite':
        url = metadata_backends.url(backend, release)
        backends.LOAD[backend](url, load(release / f'{backend}.json'))
    with Site(release, url=url) as site:
        assert_catalogue(site)
        assert barriers.is_deleted(site.records, samples.PURGED, 'demo')
        assert site.api.get_hit_count(ADMIN, IMAGE, samples.CACHE_NODE) == 3
        index = site.records.audit.check_index()
        assert (index.missing_entries, index.orphans) == ([], [])
        # A copied database accepts writes only after this confirmation.
        site.records.rollbacks.force_writes()
        site.api.image_update(ADMIN, IMAGE, {'name': 'renamed'})
        assert site.api.image_get(ADMIN, IMAGE)['name'] == 'renamed'


def test_p4_a_field_that_is_no_longer_used_merges_and_has_no_effect():
    """Release 0.9.0 did not replicate an image that had this field."""
    paris, rennes = (
        api.load('memory://', site=site) for site in ('paris', 'rennes')
    )
    everywhere = {'geo_policy': 'everywhere'}
    locations.create(paris, locations.GEO, properties=everywhere)
    conflicts.merge_all(paris, rennes)
    for site in (paris, rennes):
        marked = {'placement_refused': site.records.site}
        site.records.update('image', conflicts.ID, lambda _, new=marked: new)
    conflicts.merge_all(paris, rennes)
    rennes.image_update(ADMIN, conflicts.ID, {'name': 'renamed'})
    conflicts.merge_all(paris, rennes)
    record = paris.records.get('image', conflicts.ID)
    validation.check_record(record)
    assert record == rennes.records.get('image', conflicts.ID)
    assert len(record.fields['placement_refused']) == 2
    image_info = read_image_info(record)
    assert decisions.decide(rennes.records, image_info, 'rennes').required


def test_p4_records_keep_their_encoding_and_digest(release, paris):
    for key, (encoded, digest) in load(release / 'records.json').items():
        record = codec.decode(encoded)
        assert [record] == list(paris.records.states([key]))
        assert not codec.unknown_parts(record)
        assert codec.encode(record) == encoded
        assert digests.digest(record) == digest


@pytest.mark.parametrize('is_ca_replaced', [False, True])
def test_p7_record_signatures_are_accepted(release, is_ca_replaced):
    if is_ca_replaced:
        new_ca, keys = release / KEYS / 'new-ca', release / KEYS / 'paris'
        with pytest.raises(errors.ConfigurationInvalid, match='paris, rennes'):
            ca.remove_replaced_ca(new_ca)
        ca.remove_replaced_ca(new_ca, force=True)
        ca.create_node(new_ca, keys, 'paris', 'paris', [], overwrite=True)
        assert (keys / 'ca.crt').read_text().count('BEGIN CERT') == 1
    shutil.rmtree(release / 'paris')
    signers = set()
    with Site(release) as site:
        for encoded, _ in load(release / 'records.json').values():
            record = codec.decode(encoded)
            site.records._signatures.verify(record)
            signers |= {version.signer[:2] for version in record.versions}
    assert signers >= {('paris', Role.CORE), ('rennes', Role.EDGE)}


def test_p4_images_keep_their_meaning(release, paris):
    values = load(release / 'values.json')
    assert_includes(paris.api.image_get(ADMIN, IMAGE), values['image'])
    get = paris.records.get
    seen = barriers.decode_version(values['version token'], IMAGE)
    assert seen == get('image', IMAGE).seen
    siblings = get('image', UPDATED).fields['min_disk'].values()
    assert {sibling.data for sibling in siblings} == {1, 2}
    assert get('image', samples.DELETED).receipt[:2] == (NOW_US, 'paris')


def test_p4_a_key_collision_has_the_same_outcome(release):
    collision = load(release / 'collision.json')
    with Site(release, url='memory://') as site:
        for encoded in reversed(collision['created']):
            site.records.merge(codec.decode(encoded))
        first, second = site.records.list('image')
    assert [first, second] == list(map(codec.decode, collision['merged']))


@pytest.mark.parametrize('name', ['sqlite', 'riak'])
def test_a_moved_image_is_found_without_the_index(release, name):
    collision = load(release / 'collision.json')
    records = api.load(metadata_backends.url(name, release), 'lyon').records
    with contextlib.closing(records.backend) as backend:
        for key, value in collision[name].items():
            if key.startswith('image/') or '/moved' in key:
                backend.put(key, value, None, [])
        (moved,) = records.images_of(IMAGE)
    merged = map(codec.decode, collision['merged'])
    assert {IMAGE, moved.id} == {record.id for record in merged}


def test_p7_a_retired_site_stays_retired_and_revoked(paris):
    record = paris.records.get('site', 'brest')
    event = {'by': 'paris', 'at': samples.NOW}
    assert membership.retired(record) == {**event, 'admitted': event}
    assert membership.revoked(record) == NOW_US


def test_the_records_of_agents_are_read(paris):
    get, manifest = paris.records.get, calls.manifest_of(paris).hex()
    info = SiteInfo.from_record(get('site', 'paris'))
    assert info.unknown.keys() <= {'pages'}  # a flag that 0.9.0 wrote
    assert (info.node, info.peers) == ('paris/paris', ('rennes',))
    assert Replica.from_record(
        get('holding', f'{IMAGE}.paris/paris')
    ) == Replica(IMAGE, 'paris', 'paris/paris', manifest, 4, 4, 6500)
    page = replica_index.read_page(get('holding', PAGE))
    assert page.find(IMAGE, manifest) == replica_index.CompleteReplica(
        samples.NOW, 8192, 'rennes'
    )
    assert page.compacted_images == [IMAGE]
    placement = resolved_values(get('placement', IMAGE))
    assert replica_set.from_document(
        placement[replica_set.FIELD]
    ) == replica_set.ReplicaSet(('paris', 'rennes'), 'two replicas', 2)
    request = prefetch.from_document(placement[f'{PREFETCHES.prefix}rennes'])
    assert request.until == NOW_US + 10**9


def test_local_state_is_read(paris):
    records, state = paris.records, paris.records.local_state
    (entry,) = records.quarantine.all()
    assert (entry.key, entry.peer, entry.value) == (
        'image/bad',
        'rennes',
        b'value',
    )
    undo = records.undo_log
    (id,) = undo.find('rennes', 0)[f'image/{UPDATED}']
    (added,) = undo.get(id).change.fields['min_disk'].added.values()
    assert added.data == 2
    assert load_round(state, 'going').entered == {'paris'}
    assert records.gc.load_page_images(PAGE) == {
        IMAGE: calls.manifest_of(paris)
    }
    assert state.get(recovery._STANDING) == {'stolen': NOW_US}
    assert paris.agent.peer_table.dead_sites() == {'nantes': 3600 * 10_000}
    assert (
        dict(records.replication.expanded_vector().items())[
            'gone.1-000000000000'
        ]
        == 7
    )
    exclusions = _ExclusionList(SystemClock(), state)
    exclusions.refresh(['nantes'])
    assert exclusions.stalled_sites == {'nantes': NOW_US + 7 * 86400 * 10**6}
    registry = BackendNodeRegistry(state, 'paris/paris', 'another host')
    registry.join(None)
    assert registry.list_nodes()['paris/other'].address.host == 'paris.example'
    traffic = paris.agent.transfers.traffic
    traffic.pauses.reload()
    with pytest.raises(errors.TransferPaused):
        traffic.outgoing.pauses.check('nantes', IMAGE)


def test_p1_the_fence_file_is_read(release):
    path = release / 'paris/metadata.db-number'
    assert (
        Fence(None, str(path)).number() == int(path.read_text().split()[1]) > 0
    )


def test_the_properties_in_glances_own_database_are_read(release):
    properties = load(release / 'values.json')['SQL properties']
    assert extra_fields.from_properties(
        {'name': name, 'value': value} for name, value in properties.items()
    ) == {'home': 'rennes', 'placement_default': {'site': 'paris', 'sets': {}}}


def test_p2_the_chunk_store_is_read_and_written(paris):
    assert_image_data(paris)
    stored = chunks.put(paris.store, b'new data')
    assert chunks.get(paris.store, stored) == b'new data'


def test_p2_damaged_chunks_are_read(paris):
    store = paris.store
    ((name, place),) = store.damaged.all()
    assert (name, place.raw) == (name_of(samples.SMALL_CONTENT), 100)
    assert store.damage_count() == 1


@each_supported_release
def test_p2_the_same_input_gets_the_same_identifiers(release, tmp_path):
    assert_includes(
        identifiers.compute(tmp_path / 'new'),
        load(release / 'identifiers.json'),
    )


@each_supported_release
def test_p7_locations_keep_their_signatures(release):
    uris = load(release / 'identifiers.json')
    for uri in uris['geo location'], uris['ipfs location']:
        parsed = location.parse(uri)
        location.verify(parsed, {'k1': uploads.KEY})
        assert (parsed.image, parsed.uri) == (IMAGE, uri)
    assert location.parse_remote(uris['remote location']).places == ('paris',)


def test_p7_the_ca_directory_still_issues_keys(release):
    keys = release / KEYS
    assert ca.issued_role(keys / 'ca', 'paris') is Role.CORE
    assert ca.issued_role(keys / 'ca', 'rennes') is Role.EDGE
    ca.create_node(keys / 'ca', keys / 'lille', 'lille', 'lille', ['lille'])
    with Site(release) as old, Site(release, 'lille') as new:
        assert old.signer.verify(b'x', new.signer.sign(b'x')).site == 'lille'
    path = keys / 'paris/location.keys'
    (key,) = location_keys.parse(path.read_text(), str(path)).values()
    assert key.hex() in (keys / 'lille/location.keys').read_text()


def test_p1_a_backup_is_restored(release, tmp_path):
    node = backups.Paris(tmp_path / 'restored', release / 'backup')
    node.lose()
    node.restore()
    try:
        assert_image_data(node)
    finally:
        node.close()
    with Site(release, url=node.url) as site:
        assert_catalogue(site)


def test_p1_a_deleted_image_is_read_from_a_backup(release):
    directory = release / 'backup-deleted'
    backup = read_backup(directory)
    assert backup.deleted_since == {IMAGE: samples.NOW}
    (record,) = BackupImageReader(directory).read(backup)
    (manifest,) = read_image_info(record).manifests
    (pack,) = backup.deleted.packs
    with contextlib.closing(PackInventory()) as inventory:
        inventory.add(path_of(directory, pack, backup))
        data = b''.join(inventory.read_image(manifest))
    assert data == samples.SMALL_CONTENT


def test_a_metadata_export_is_imported(release):
    count, records, unreadable = record_files.read(str(release / 'export.geo'))
    with Site(release, url='memory://') as site:
        assert sum(map(site.records.import_record, records)) == count
        assert not unreadable
        assert_catalogue(site)


@pytest.fixture(params=calls.CALLS)
def exchange(request, release):
    """A call, and the requests and responses that the release recorded."""
    recorded = load(release / 'peer-calls.json')
    if request.param not in recorded:
        pytest.skip('the call is newer than the release')
    return calls.CALLS[request.param], recorded[request.param]


@each_supported_release
def test_the_server_answers_a_recorded_request(release, paris, exchange):
    call, recorded = exchange
    link = calls.Link(release, paris)

    def replay(*_):
        step = recorded.pop(0)
        return link.deliver(step['path'], step['request'])

    link.check(call, replay)
    assert not recorded


@each_supported_release
def test_the_client_reads_a_recorded_response(release, paris, exchange):
    call, recorded = exchange

    def replay(path, body):
        step = recorded.pop(0)
        assert path == step['path']
        request = current_fields(framing.unpack(step['request']))
        assert_includes(framing.unpack(body), request)
        return webob.Response(step['response'], step['status'])

    calls.Link(release, paris).check(call, replay)
    assert not recorded


@each_supported_release
def test_the_recorded_pull_has_a_base_and_a_marker_position(release):
    second_page = load(release / 'peer-calls.json')['records'][1]
    request = framing.unpack(second_page['request'])
    assert all(request[field] for field in ('base', 'changed', 'marked'))


@each_supported_release
def test_peer_messages_keep_their_fields_and_defaults(release):
    kinds = schemas.peer_messages()
    for name, (encoded, defaults) in load_supported(
        release / 'peer-messages.json'
    ).items():
        message = messages.decode(encoded, kinds[name], name)
        assert_includes(
            framing.unpack(messages.encode(message)),
            current_fields(framing.unpack(encoded)),
        )
        assert_includes(
            schemas.defaults(kinds[name]), current_fields(defaults)
        )


@each_supported_release
def test_p2_encoded_blocks_are_decoded(release):
    base = calls.MemoryImage(samples.DELTA_BASE)
    recorded = load(release / 'encoded-blocks.json')
    for name, image in generator.DELTA_TARGETS.items():
        encoded = encoded_blocks.parse(recorded[name])
        decoded = encoded_blocks.decode(encoded, image.block(), base)
        assert (encoded.name, decoded) == (name, {0: image.data})
        assert len(encoded.frame) < 1000, 'the sample is not a delta'


def test_the_messages_of_the_local_socket_are_read():
    """All processes of a node run one release, so only the latest applies."""
    kinds = schemas.local_message_types()
    for name, encoded in load_supported(
        LATEST / 'local-messages.json'
    ).items():
        message = messages.decode(encoded, kinds[name], name)
        assert_includes(
            framing.unpack(schemas.encode_local(message)),
            framing.unpack(encoded),
        )
    values = load(LATEST / 'values.json')
    assert stats.decode_read_report(values['read report']) == (3, 5)
    assert set(values['SQL events']) <= set(SQLEvent)


def test_every_route_has_a_golden_file():
    recorded = load_supported(LATEST / 'peer-calls.json')
    assert recorded.keys() == calls.CALLS.keys(), ADVICE
    paths = {
        step['path']
        for steps in recorded.values()
        for step in steps
        if step['status'] < 300
    }
    assert paths == messages.PEER_ROUTES.keys(), ADVICE
    local = load_supported(LATEST / 'local-messages.json')
    assert local.keys() == schemas.local_message_types().keys(), ADVICE


def test_every_field_of_every_peer_message_has_a_golden_file():
    recorded = load_supported(LATEST / 'peer-messages.json')
    assert {
        name: current_fields(framing.unpack(encoded))
        for name, (encoded, _) in recorded.items()
    } == {
        name: framing.unpack(messages.encode(schemas.sample(kind)))
        for name, kind in schemas.peer_messages().items()
    }, ADVICE


def test_every_record_kind_and_backend_has_a_golden_file():
    kinds = {key.partition('/')[0] for key in load(LATEST / 'records.json')}
    assert kinds == validation.KINDS, ADVICE
    golden = {name.replace('cockroachdb', 'sql') for name in backends.LOAD}
    assert schemas.persistent_backends() == {'sqlite', *golden}, ADVICE


def test_every_format_version_has_a_golden_file():
    # Only the values are compared, so that modules can be renamed.
    recorded = sorted(load(LATEST / 'versions.json').values())
    assert sorted(schemas.version_markers().values()) == recorded, ADVICE


def test_the_generator_writes_the_next_release(tmp_path, monkeypatch):
    monkeypatch.setattr(samples, 'ROOT', tmp_path)
    generator.main(['9.9.9'])
    written = tmp_path / '9.9.9'
    assert {path.name for path in written.iterdir()} == {
        path.name for path in LATEST.iterdir()
    }, ADVICE
    files = [path for path in written.rglob('*') if path.is_file()]
    assert sum(path.stat().st_size for path in files) < 500_000
