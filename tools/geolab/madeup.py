# SPDX-License-Identifier: Apache-2.0
"""Very many made-up images, in minutes: their records, manifests, references,
and what sites tell of them are as real ones are; they share one chunk."""

import contextlib
import random
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from geolab import uploads
from glance_geo.core import errors
from glance_geo.core.images.manifest import Extent, ManifestBuilder, name_of
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.backend import PutResult, Term
from glance_geo.core.records import replica_index, report_compaction
from glance_geo.core.records.replica_index import CompleteReplica
from glance_geo.core.topology import node_name
from glance_geo.db.backends.sqlite import puts
from glance_geo.db.backends.sqlite.backend import SQLiteBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.disk.sqlite import ConnectionPool
from glance_geo.replication.cluster.site_status import SiteRecordPublisher
from glance_geo.store.chunks import compression, packs
from glance_geo.store.chunks.chunkstore import ChunkStore

SIZE = 30_000
"""Bytes of each image, but for some zeros."""
_TOGETHER = 5000
# By whom a site is let in: who joined by some members is found by the others.
_NAMED = 3

Progress = Callable[[str], None]


def wait_for_no_disk(connections: ConnectionPool) -> None:
    """Have a database take writes as ever, and not wait for the disk: what was
    made up can be made again."""
    turn = connections.turn

    def quick(
        durable: bool = True, on_wait: Callable[[], None] | None = None
    ) -> Any:
        return turn(False, on_wait)

    connections.turn = quick  # type: ignore[method-assign]


class BulkEngine(SQLiteBackend):
    """Takes thousands of puts in one transaction, and waits for no disk. For
    one thread, and no other process."""

    _open: Any = None

    def __init__(self, path: str):
        super().__init__(path)
        # Nobody puts it back, so that no number has to be noted elsewhere.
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
        if self._count % _TOGETHER == 0:
            self._open.execute('COMMIT')
            self._open.execute('BEGIN IMMEDIATE')
        return PutResult(number)

    def _query(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple]:
        if self._open is None:  # it is being made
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
    """Return the ids of images, the same each time.

    In their order: so they come to the same pages of the index, and not each
    to another.
    """
    rng = random.Random(count)
    return sorted(
        str(uuid.UUID(int=rng.getrandbits(128), version=4))
        for _ in range(count)
    )


def described(number: int) -> dict[str, Any]:
    """Return the fields that a user gives an image, as many and as long as
    theirs are, and when it was made."""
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
            **described(number),
        },
    )


def manifests(store: ChunkStore, images: int) -> list[bytes]:
    """Store images, each with a manifest of its own and the same chunk; return
    the manifests."""
    data = random.Random(images).randbytes(SIZE)
    session = store.session()
    session.put(name_of(data), *compression.compress(data), len(data))
    made = []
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
        made.append(name_of(parts[-1]))
    session.commit()
    return made


def hold(
    store: ChunkStore, images: Mapping[str, bytes], copies: Iterable[str] = ()
) -> None:
    """Have a store keep images.

    :param images: image -> manifest
    :param copies: those that were not uploaded here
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


def settle(store: ChunkStore) -> None:
    """Let a store know that all it has is whole, as after weeks."""
    with store.index.transaction(durable=False) as connection:
        connection.execute('DELETE FROM unsettled')
        connection.execute(
            'INSERT INTO counts SELECT image, manifest, 3, ?, value '
            "FROM refs, meta WHERE key = 'damage'",
            (SIZE,),
        )


def write(records: RecordStore, holding: str, fields: dict[str, Any]) -> None:
    """Write a holding record, whatever there is of it."""
    records.update('holding', holding, lambda present: fields)


def tell(records: RecordStore, site: str, images: Mapping[str, bytes]) -> None:
    """Write the pages by which a site tells that it has images.

    :param images: image -> manifest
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
        for place in range(digits):  # those that were split
            parts.setdefault(part[:place], {})
        parts.setdefault(part, {})[id] = manifest
    now = int(time.time())
    for part, its in sorted(parts.items()):
        page = replica_index.page_id(owner, part)
        wholes = {
            replica_index.fingerprint(id, manifest.hex()): CompleteReplica(
                now, SIZE
            )
            for id, manifest in its.items()
        }
        value = (
            report_compaction.encode_page(wholes, {})
            if its or not digits
            else None
        )
        write(records, page, {replica_index.FIELD: value})
        if site == records.site:
            records.save_page_images(page, its)


def cloud(
    folder: Path, names: Sequence[str], images: int, progress: Progress
) -> None:
    """Make the data of the first of some sites, which holds all images of the
    cloud; each site is the home of as many.

    ``metadata.db`` and ``chunks`` are in the folder then.
    """
    engine = BulkEngine(str(folder / 'metadata.db'))
    store = ChunkStore(folder / 'chunks', limit=1 << 50)
    names_of_bits = manifests(store, images)
    mine = RecordStore(engine, names[0])
    all_ids = ids(images)
    held: dict[str, bytes] = {}
    vector: dict[str, int] = {}
    for place, name in enumerate(names):
        progress(f'{len(held):,} of {images:,} images')
        log = RecordStore(engine, name) if place else mine
        let_in = [*names, *names][place + 1 : place + 1 + _NAMED]
        SiteRecordPublisher(name, node_name(name), log, let_in).announce()
        part = range(len(held), (place + 1) * images // len(names))
        its = {all_ids[number]: names_of_bits[number] for number in part}
        for number, (id, manifest) in zip(part, its.items(), strict=True):
            record(log, name, id, number, manifest)
        held |= its
        if place:
            tell(log, name, its)
            vector[log.incarnation] = engine.last_number()
            engine.delete(log.local_state.key('identity'))
        else:
            at_home = frozenset(its)
    tell(mine, names[0], held)
    mine.advance(vector)
    engine.close()
    hold(store, held, held.keys() - at_home)
    settle(store)
    store.close()
