# SPDX-License-Identifier: Apache-2.0
"""Writes the golden files of a release with the code's own writers."""

import argparse
import contextlib
import re
import shutil
import sqlite3
import tempfile
from pathlib import Path
from unittest import mock

from glance_geo.core import errors
from glance_geo.core.images import qcow2, similarity
from glance_geo.core.records import codec, digests
from glance_geo.core.roles import Role
from glance_geo.core.sql_events import SQLEvent
from glance_geo.core.topology import Address
from glance_geo.core.transfer import encoded_blocks, stats
from glance_geo.db import api
from glance_geo.db.glance_sql import extra_fields
from glance_geo.db.migration.read_only import open_reader
from glance_geo.db.records import fence
from glance_geo.db.records.node_registry import BackendNodeRegistry
from glance_geo.operations import backups, barriers, record_files
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.cluster.recovery import Recovery
from glance_geo.replication.pki import ca
from glance_geo.replication.placement.controller import _ExclusionList
from glance_geo.replication.rpc import messages
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.golden import backends, calls, identifiers, samples, schemas
from tests.support.golden.samples import IMAGE, KEYS, UPDATED, save
from tests.support.golden.site import ADMIN, Site, populate
from tests.support.image_data import chunks, qcow2_images
from tests.support.image_data.backups import Paris
from tests.support.servers import metadata_backends

_WARNING = b'THROWAWAY TEST KEY. It is public. Never use it in a deployment.\n'
#: Locks and queues, which have no meaning after their processes have ended.
_TRANSIENT = shutil.ignore_patterns(
    'lock', '*.lock', '*-shm', '*-wal', '*-queue'
)
#: An image for each kind of delta, by the name of its encoding.
DELTA_TARGETS = {
    'delta': calls.MemoryImage(samples.DELTA_TARGET),
    'qcow2-delta': calls.MemoryImage(
        qcow2_images.compress(samples.DELTA_TARGET, cluster_bits=12)
    ),
}


def _write_keys(keys):
    ca.create_authority(keys / 'ca')
    for site, role in (('paris', Role.CORE), ('rennes', Role.EDGE)):
        ca.create_node(
            keys / 'ca',
            keys / site,
            site,
            site,
            [f'{site}.example'],
            role=role,
        )
    ca.create_authority(keys / 'new-ca', replaces=keys / 'ca')
    for path in keys.rglob('*.key'):
        path.write_bytes(_WARNING + path.read_bytes())


def _merge_edge_writes(paris, rennes):
    """Give paris an edge site's signatures, siblings and an undo log."""

    def pull(target, source):
        log = source.records.replication
        for record in list(log.newer(target.records.replication.vector())):
            target.records.receive(source.records.sign(record), source.name)
        target.records.replication.advance(log.vector())

    rennes.agent.sync_service.leader_tasks.announce()
    rennes.records.update('site', 'rennes', lambda _: {'leaving': True})
    pull(rennes, paris)
    for site, size in ((paris, 1), (rennes, 2)):
        site.api.image_update(ADMIN, UPDATED, {'min_disk': size})
    pull(paris, rennes)


def _write_retired_site(records, scratch):
    keys = scratch / KEYS
    ca.create_node(keys / 'ca', keys / 'brest', 'brest', 'brest', [])
    with Site(scratch, 'brest') as brest:
        brest.agent.sync_service.leader_tasks.announce()
        record = brest.records.sign(brest.records.get('site', 'brest'))
    records.receive(record, 'brest')
    records.replication.advance(record.seen)
    retirement.retire(records, 'brest', 'paris', force=True)
    membership.admit(records, 'brest', 'paris')


def _write_damage(site):
    store, data = site.store, samples.SMALL_CONTENT
    stored = chunks.put(store, data, samples.DELETED)
    for pack in Path(store.path).rglob('*.pack'):
        pack.write_bytes(pack.read_bytes().replace(data, bytes(len(data))))
    with contextlib.suppress(errors.GeoError):
        chunks.get(store, stored, image=samples.DELETED)


def _write_backup_of_deleted_image(directory, scratch):
    with contextlib.closing(Paris(scratch, directory)) as node:
        node.create(IMAGE, samples.SMALL_CONTENT)
        node.save(clock=lambda: samples.NOW - 60)
        node.delete(IMAGE)
        node.store.release_obsolete(IMAGE, [], True)
        node.store.collect()
        node.save(clock=lambda: samples.NOW)


def _forget_inode(database):
    """Keep a copy that gets the same inode from passing as the original."""
    with contextlib.closing(sqlite3.connect(database)) as db, db:
        db.execute(
            "UPDATE numbers SET life = 0 || substr(life, instr(life, '.'))"
        )


def _write_local_state(site):
    site.agent.transfers.traffic.outgoing.pauses.pause('site', 'nantes')
    site.records.quarantine.add(
        'refused', 'image/bad', 'invalid', b'value', 'rennes'
    )
    Recovery(site.records, 'paris').keep_reverting('stolen', samples.NOW_US)
    site.agent.peer_table._save_downtimes({'nantes': 3600 * 10_000})
    exclusions = _ExclusionList(SystemClock(), site.records.local_state)
    exclusions.add_stalled_site('nantes', [])
    for vector in {'gone.1-000000000000': 7}, {'gone.': 1}:
        site.records.replication.advance(vector)
    site.records.rounds.join_round(None, begin=True)
    BackendNodeRegistry(site.records.local_state, 'paris/other', 'host').join(
        Address('paris.example', 9293)
    )


def _write_exports(release, site):
    keys = [
        key
        for key, _ in site.records.backend.entries()
        if not key.startswith('local/')
    ]
    records = [site.records.sign(r) for r in site.records.states(keys)]
    save(
        release / 'records.json',
        {r.key: [codec.encode(r), digests.digest(r)] for r in records},
    )
    record_files.write(str(release / 'export.geo'), records, len(records))
    reader = open_reader(site.url, 'paris')
    with contextlib.closing(reader.backend):
        backups.create(
            release / 'backup',
            'paris',
            'paris/paris',
            reader,
            site.store,
            clock=lambda: samples.NOW,
        )
    save(
        release / 'values.json',
        {
            'image': site.api.image_get(ADMIN, IMAGE),
            'version token': barriers.version(
                site.records.get('image', IMAGE)
            ),
            'read report': stats.encode_read_report(3, 5),
            'SQL events': list(SQLEvent),
            'SQL properties': extra_fields.to_properties(
                {
                    'home': 'rennes',
                    'placement_default': {'site': 'paris', 'sets': {}},
                }
            ),
        },
    )


def _entries_of_moved_image(url, created):
    records = api.load(url, 'lyon').records
    with contextlib.closing(records.backend) as backend:
        for record in created:
            records.merge(record)
        return {
            key: entry.values[0]
            for key, entry in backend.entries()
            if key != f'image/{IMAGE}'
        }


def _write_collision(path, scratch):
    """Write two images with one ID, and the records that a merge leaves."""
    created, merged = [], api.load('memory://', 'lyon').records
    for site in 'paris', 'rennes':
        db = api.load('memory://', site)
        db.image_create(
            ADMIN, {'id': IMAGE, 'owner': site, 'status': 'queued'}
        )
        created.append(db.records.get('image', IMAGE))
        merged.merge(created[-1])
    save(
        path,
        {
            'created': list(map(codec.encode, created)),
            'merged': list(map(codec.encode, merged.list('image'))),
            **{
                name: _entries_of_moved_image(
                    metadata_backends.url(name, scratch), created
                )
                for name in ('sqlite', 'riak')
            },
        },
    )


def _write_encoded_blocks(path):
    base = calls.MemoryImage(samples.DELTA_BASE)
    index = similarity.SimilarityIndex(len(base.data))
    index.add(qcow2.Span(0, len(base.data)), base.data)

    def encode(image):
        layout = qcow2.read_layout(image.read, len(image.data))
        return encoded_blocks.encode(
            image, layout, image.block(), 1, base, index
        )

    save(path, {name: encode(image) for name, image in DELTA_TARGETS.items()})


def _record_call(release, call):
    recorded = []

    def exchange(path, body):
        response = link.deliver(path, body)
        recorded.append(
            {
                'path': path,
                'request': body,
                'status': response.status_int,
                'response': response.body,
            }
        )
        return response

    with tempfile.TemporaryDirectory() as scratch:
        copy = shutil.copytree(release, Path(scratch, 'copy'))
        with samples.fixed_incarnation(), Site(copy) as site:
            link = calls.Link(copy, site)
            link.check(call, exchange)
    return recorded


def _write_protocols(release):
    _write_encoded_blocks(release / 'encoded-blocks.json')
    save(
        release / 'peer-calls.json',
        {
            name: _record_call(release, call)
            for name, call in calls.CALLS.items()
        },
    )
    save(
        release / 'peer-messages.json',
        {
            name: [
                messages.encode(schemas.sample(kind)),
                schemas.defaults(kind),
            ]
            for name, kind in schemas.peer_messages().items()
        },
    )
    save(
        release / 'local-messages.json',
        {
            name: schemas.encode_local(schemas.sample(kind))
            for name, kind in schemas.local_message_types().items()
        },
    )


def _write(release, scratch):
    def with_keys(name):
        return shutil.copytree(release / KEYS, scratch / name / KEYS).parent

    _write_keys(release / KEYS)
    with Site(release) as paris, Site(with_keys('edge'), 'rennes') as rennes:
        populate(paris)
        _merge_edge_writes(paris, rennes)
        _write_retired_site(paris.records, with_keys('retired'))
        _write_local_state(paris)
        _write_exports(release, paris)
        _write_damage(paris)
    _forget_inode(release / 'paris/metadata.db')
    _write_protocols(release)
    _write_collision(release / 'collision.json', scratch)
    _write_backup_of_deleted_image(
        release / 'backup-deleted', scratch / 'node'
    )
    save(release / 'identifiers.json', identifiers.compute(scratch / 'chunks'))
    save(release / 'versions.json', schemas.version_markers())
    for name, dump in backends.DUMP.items():
        url = metadata_backends.url(name, scratch)
        with Site(with_keys(name), url=url) as site:
            populate(site)
        save(release / f'{name}.json', dump(url))


def main(arguments=None):
    """Write the files of the release that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('release', help='a version number, such as 0.11.0')
    version = parser.parse_args(arguments).release
    if not re.fullmatch(r'\d+\.\d+\.\d+', version):
        parser.error('the release must have the form X.Y.Z')
    target = samples.ROOT / version
    if target.exists():
        parser.error(
            f'{target} exists, and the files of a release never change. '
            'Give the number of the next release.'
        )
    # With a fictitious boot ID, the files are equally foreign to every host.
    with (
        tempfile.TemporaryDirectory() as scratch,
        samples.fixed_date(),
        mock.patch.object(fence, 'boot_id', lambda: 'golden'),
    ):
        release = Path(scratch, 'release')
        _write(release, Path(scratch))
        shutil.copytree(release, target, ignore=_TRANSIENT)
