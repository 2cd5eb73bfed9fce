# SPDX-License-Identifier: Apache-2.0
"""The sample site, whose state the golden files contain."""

from benchlib.inprocess import InProcessTransport
from geolab import uploads
from glance.context import get_admin_context

from glance_geo.core.images import location
from glance_geo.core.placement import prefetch, replica_set
from glance_geo.core.records import replica_index
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.replicas import report_compaction
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import Address
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.agent import Agent
from glance_geo.replication.pki.record_keys import FileRecordKeys
from glance_geo.replication.pki.signing import Signer
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.settings import AgentSettings
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.golden.samples import (
    ALSO_PURGED,
    CACHE_NODE,
    CONTENT,
    DELETED,
    IMAGE,
    KEYS,
    NONCE,
    NOW,
    NOW_US,
    PURGED,
    QUEUED,
    TASK,
    UPDATED,
    UPDATED_CONTENT,
)
from tests.support.image_data.chunks import put

ADMIN = get_admin_context(show_deleted=False)
NAMESPACE = 'Golden::Namespace'
PAGE = 'page.paris/other.'


def _disconnected(path, body):
    raise ConnectionRefusedError('the sample site has no network')


class Site:
    """A node whose agent runs no periodic tasks.

    :param release: a writable directory of golden files
    :param url: the metadata backend; SQLite by default
    """

    def __init__(self, release, name='paris', url=None):
        self.name = name
        directory = release / name
        directory.mkdir(exist_ok=True)
        files = [
            release / KEYS / name / file
            for file in ('ca.crt', 'site.crt', 'site.key')
        ]
        self.signer = Signer(SystemClock(), *(f.read_bytes() for f in files))
        self.url = url or f'sqlite:///{directory}/metadata.db'
        self.records = RecordStore(
            open_backend(self.url),
            name,
            fence_dir=str(release.parent),
            keys=FileRecordKeys(name, *map(str, files)),
            trash_days=7,
        )
        self.store = ChunkStore(directory / 'chunks', f'geo at {name}/{name}')
        self.api = api.DataAPI(self.records, api.NoAgent())
        peer = 'rennes' if name == 'paris' else 'paris'
        self.agent = Agent(
            Runtime.system(),
            AgentSettings(name, f'{name}/{name}'),
            self.records,
            self.store,
            {peer: Address(f'{peer}.example', 9293)},
            lambda: InProcessTransport(_disconnected),
            keys=self,
        )

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.agent.stop()
        self.store.close()
        self.records.backend.close()


def _create_image(site, id, name, data=None):
    values = {
        'id': id,
        'name': name,
        'owner': 'demo',
        'status': 'queued',
        'visibility': 'shared',
        'properties': {'os_distro': 'debian'},
    }
    manifest = None
    if data:
        manifest = put(site.store, data, id, NONCE).manifest
        uri = location.issue('geo', id, manifest, NONCE, 'k1', uploads.KEY).uri
        values.update(
            status='active',
            size=len(data),
            locations=[{'url': uri, 'metadata': {}, 'status': 'active'}],
        )
    site.api.image_create(ADMIN, values)
    return manifest


def populate(site):
    """Write records of every kind, and the data of two images."""
    db = site.api
    site.agent.sync_service.leader_tasks.announce()
    for id in PURGED, ALSO_PURGED:
        _create_image(site, id, 'purged')
        db.image_destroy(ADMIN, id)
        record = site.records.get('image', id)
        assert site.records.gc.compact_tombstone(
            record, site.records.backend.get(record.key).token
        )
    _create_image(site, DELETED, 'deleted')
    db.image_destroy(ADMIN, DELETED)
    _create_image(site, QUEUED, 'queued')
    _create_image(site, UPDATED, 'updated', UPDATED_CONTENT)
    manifest = _create_image(site, IMAGE, 'golden', CONTENT)
    db.image_tag_create(ADMIN, IMAGE, 'stable')
    db.image_member_create(
        ADMIN, {'image_id': IMAGE, 'member': 'guest', 'status': 'accepted'}
    )
    db.task_create(
        ADMIN,
        {
            'id': TASK,
            'type': 'import',
            'status': 'pending',
            'owner': 'demo',
            'input': {'from': 'web'},
        },
    )
    db.metadef_namespace_create(
        ADMIN,
        {'namespace': NAMESPACE, 'owner': 'demo', 'visibility': 'public'},
    )
    schema = {'json_schema': {'type': 'string'}}
    db.metadef_object_create(ADMIN, NAMESPACE, {'name': 'cpu', **schema})
    db.metadef_property_create(ADMIN, NAMESPACE, {'name': 'arch', **schema})
    db.metadef_tag_create(ADMIN, NAMESPACE, {'name': 'fast'})
    db.metadef_resource_type_association_create(
        ADMIN, NAMESPACE, {'name': 'OS::Glance::Image', 'prefix': 'hw_'}
    )
    db.node_reference_create(ADMIN, CACHE_NODE)
    db.insert_cache_details(ADMIN, CACHE_NODE, IMAGE, len(CONTENT), hits=3)
    _write_replica_records(site.records, manifest)


def _write_replica_records(records, manifest):
    report = Replica(IMAGE, 'paris', 'paris/paris', manifest.hex(), 4, 4, 6500)
    records.update(
        'holding',
        f'{IMAGE}.paris/paris',
        lambda _: {'holding': report.to_document()},
    )
    fingerprint = replica_index.fingerprint(IMAGE, manifest.hex())
    page = report_compaction.encode_page(
        {fingerprint: replica_index.CompleteReplica(NOW, 8192, 'rennes')},
        {},
        compacted=[IMAGE],
    )
    records.update('holding', PAGE, lambda _: {replica_index.FIELD: page})
    records.gc.save_page_images(PAGE, {IMAGE: manifest})
    placement = {
        replica_set.FIELD: replica_set.to_document(
            replica_set.ReplicaSet(('paris', 'rennes'), 'two replicas', 2)
        ),
        f'{PREFETCHES.prefix}rennes': prefetch.to_document(
            prefetch.PrefetchRequest(NOW_US + 10**9)
        ),
    }
    records.update('placement', IMAGE, lambda _: placement)
