# SPDX-License-Identifier: Apache-2.0
"""Generate large numbers of synthetic images in minutes.

Their records, manifests, references and replica reports are realistic, but all
images share one chunk.
"""

import contextlib
import random
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from geolab import uploads
from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.manifest import Extent, ManifestBuilder, name_of
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.backend import PutResult, Term
from glance_geo.core.records import replica_index
from glance_geo.core.records.replica_index import CompleteReplica
from glance_geo.core.replicas import report_compaction
from glance_geo.core.topology import node_name
from glance_geo.db.backends.sqlite import puts
from glance_geo.db.backends.sqlite.backend import SQLiteBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.disk.sqlite import ConnectionPool
from glance_geo.replication.cluster.site_record import (
    LocalNode,
    SiteRecordPublisher,
)
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.chunkstore import ChunkStore

SIZE = 30_000
"""Size of each image in bytes, excluding trailing zeros."""
_BATCH_SIZE = 5000
# Number of sites that each site vouches for; it discovers the others.
_TRUSTED_SITES = 3

Progress = Callable[[str], None]


def disable_fsync(connections: ConnectionPool) -> None:
    """Make a database commit without fsync; synthetic data can be rebuilt."""
    turn = connections.turn

    def quick(
        durable: bool = True, on_wait: Callable[[], None] | None = None
    ) -> Any:
        return turn(False, on_wait)

    connections.turn = quick  # type: ignore[method-assign]


class BulkSQLiteBackend(SQLiteBackend):
    """A SQLite backend that batches thousands of puts and skips fsync.

    Only one thread of one process may use it.
    """

    _open: Any = None

    def __init__(self, path: str):
        super().__init__(path)
        # This database is never restored, so rollback detection is not needed.
        self.data_location = self.file = None
        self._open = self._connections.acquire()
        self._open.execute('PRAGMA synchronous=OFF')
        self._open.execute('BEGIN IMMEDIATE')
        self._count = 0

    def put(
        self,
        key: str,
        value: bytes,
        token: Any,
        terms: Iterable[Term],
        numbered: bool = False,
        generation: str | None = None,
    ) -> PutResult:
        number = puts.Put.of(
            key, value, token, terms, numbered, generation
        ).apply(self._open)
        if number == puts.STALE:
            raise errors.StaleToken(key)
        self._count += 1
        if self._count % _BATCH_SIZE == 0:
            self._open.execute('COMMIT')
            self._open.execute('BEGIN IMMEDIATE')
        return PutResult(number)

    def _query(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple]:
        if self._open is None:  # still being initialized
            return super()._query(sql, arguments)
        return self._open.execute(sql, arguments).fetchall()

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[Any]:
        if self._open is None:
            with super()._transaction() as connection:
                yield connection
        else:
            yield self._open

    def close(self) -> None:
        self._open.execute('COMMIT')
        self._connections.release(self._open)
        super().close()


def ids(count: int) -> list[str]:
    """Return deterministic image IDs.

    They are sorted, so that consecutive inserts touch the same index pages.
    """
    rng = random.Random(count)
    return sorted(
        str(uuid.UUID(int=rng.getrandbits(128), version=4))
        for _ in range(count)
    )


def user_fields(number: int) -> dict[str, Any]:
    """Return realistic user-supplied fields and timestamps for an image."""
    return {
        'name': f'image-{number}',
        'owner': f'{number % 50:032x}',
        'visibility': 'private',
        'disk_format': 'qcow2',
        'container_format': 'bare',
        'created_at': 1_790_000_000_000_000 + number,
        'updated_at': 1_790_000_000_000_000 + number,
        'min_disk': 0,
        'min_ram': 0,
        'protected': False,
    }


def record(
    records: RecordStore, home: str, id: str, number: int, manifest: bytes
) -> None:
    """Write the record of an image."""
    records.create(
        'image',
        id,
        lambda present: {
            **uploads.fields(home, id, manifest, SIZE + number + 1),
            **user_fields(number),
        },
    )


def manifests(store: ChunkStore, images: int) -> list[bytes]:
    """Store images that share one chunk; return their distinct manifests."""
    data = random.Random(images).randbytes(SIZE)
    session = store.session()
    session.put(name_of(data), *compression.compress(data), len(data))
    manifest_ids = []
    for number in range(images):
        builder = ManifestBuilder()
        parts = [
            *builder.add(Extent(SIZE, name_of(data))),
            *builder.add(Extent(number + 1, None)),
            *builder.finish(),
            builder.root(),
        ]
        for part in parts:
            session.put(
                name_of(part),
                *compression.compress(part),
                len(part),
                packs.PART,
            )
        manifest_ids.append(name_of(parts[-1]))
    session.commit()
    return manifest_ids


def add_references(
    store: ChunkStore, images: Mapping[str, bytes], copies: Iterable[str] = ()
) -> None:
    """Add references to images to a chunk store.

    :param images: image ID -> manifest
    :param copies: IDs of the images that were replicated from other sites
    """
    copied = frozenset(copies)
    with store.index.transaction(durable=False) as connection:
        connection.executemany(
            'INSERT INTO refs VALUES (?, ?, ?, ?, ?, ?)',
            [
                (id, manifest, COPY if id in copied else '0' * 16, 0, None, 0)
                for id, manifest in sorted(images.items())
            ],
        )


def mark_complete(store: ChunkStore) -> None:
    """Mark all images in a store as verified and complete."""
    with store.index.transaction(durable=False) as connection:
        connection.execute('DELETE FROM unsettled')
        connection.execute(
            'INSERT INTO counts SELECT image, manifest, 3, ?, value '
            "FROM refs, meta WHERE key = 'damage'",
            (SIZE,),
        )


def write(
    records: RecordStore, report_id: str, fields: dict[str, Any]
) -> None:
    """Write the fields of a replica report record unconditionally."""
    records.update('holding', report_id, lambda present: fields)


def write_replica_index(
    records: RecordStore, site: str, images: Mapping[str, bytes]
) -> None:
    """Write the replica index pages that report a site's images.

    :param images: image ID -> manifest
    """
    owner = node_name(site)
    digits = 0
    while digits < replica_index.DEPTH and (
        len(images) >> (4 * digits) > report_compaction.SPLIT_THRESHOLD // 2
    ):
        digits += 1
    parts: dict[str, dict[str, bytes]] = {'': {}}
    for id, manifest in images.items():
        part = replica_index.image_prefix(id)[:digits]
        for length in range(digits):  # parent pages that were split
            parts.setdefault(part[:length], {})
        parts.setdefault(part, {})[id] = manifest
    now = int(time.time())
    for part, page_images in sorted(parts.items()):
        page = replica_index.page_id(owner, part)
        replicas = {
            replica_index.fingerprint(id, manifest.hex()): CompleteReplica(
                now, SIZE
            )
            for id, manifest in page_images.items()
        }
        value = (
            report_compaction.encode_page(replicas, {})
            if page_images or not digits
            else None
        )
        write(records, page, {replica_index.FIELD: value})
        if site == records.site:
            records.gc.save_page_images(page, page_images)


def cloud(
    folder: Path, names: Sequence[str], images: int, progress: Progress
) -> None:
    """Create the data of site ``names[0]``, which holds all images.

    Each site is the home of an equal share of the images. The data is written
    to ``metadata.db`` and ``chunks`` in ``folder``.
    """
    backend = BulkSQLiteBackend(str(folder / 'metadata.db'))
    store = ChunkStore(folder / 'chunks', limit=1 << 50)
    manifest_ids = manifests(store, images)
    local_records = RecordStore(backend, names[0])
    all_ids = ids(images)
    all_images: dict[str, bytes] = {}
    vector: dict[str, int] = {}
    for position, name in enumerate(names):
        progress(f'{len(all_images):,} of {images:,} images')
        records = RecordStore(backend, name) if position else local_records
        trusted = [*names, *names][
            position + 1 : position + 1 + _TRUSTED_SITES
        ]
        local = LocalNode(
            name, node_name(name), '', lambda: None, lambda: 0, None
        )
        SiteRecordPublisher(
            local, records, trusted, dict, lambda address: None
        ).announce()
        part = range(len(all_images), (position + 1) * images // len(names))
        site_images = {
            all_ids[number]: manifest_ids[number] for number in part
        }
        for number, (id, manifest) in zip(
            part, site_images.items(), strict=True
        ):
            record(records, name, id, number, manifest)
        all_images |= site_images
        if position:
            write_replica_index(records, name, site_images)
            vector[records.replication.incarnation] = backend.last_number()
            backend.delete(records.local_state.key('identity'))
        else:
            at_home = frozenset(site_images)
    write_replica_index(local_records, names[0], all_images)
    local_records.replication.advance(vector)
    backend.close()
    add_references(store, all_images, all_images.keys() - at_home)
    mark_complete(store)
    store.close()
