# SPDX-License-Identifier: Apache-2.0
"""Fetching missing chunks from other nodes into the local chunk store.

Each chunk is verified before it is stored, and durable before anyone is told
that it is here: a transfer cut off goes on from the last verified chunk. All
who want something of one image share one transfer.
"""

import random
import time
from collections.abc import Callable, Collection, Iterable, Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import ChunkView, ChunkWriter
from glance_geo.core.interfaces.sources import Candidate, ReadPosition
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.delta_bases import Bases, Likenesses
from glance_geo.replication.transfer.first_request import open_manifest
from glance_geo.replication.transfer.manifest_index import TableCache, Tables
from glance_geo.replication.transfer.read_ahead import look_ahead
from glance_geo.replication.transfer.seeding_logs import Ledgers
from glance_geo.replication.transfer.stats import Movements
from glance_geo.replication.transfer.streams import Streams
from glance_geo.replication.transfer.transfer import Transfer
from glance_geo.replication.transfer.waiters import Places, Waiter, Wanted
from glance_geo.replication.transfer.writer import Arrival, Arrivals

_ATTEMPTS = 3
# Who may be asked changes while one waits.
_LOOK_SECONDS = 0.25
_KEPT_SECONDS = 60.0

Find = Callable[[str, bytes], Sequence[Candidate]]
"""Returns who may have an image's bits, best first."""


class Fetcher:
    """Brings chunks from other nodes. Safe for several threads.

    :param permit: returns the project among whose chunks an image's are
        stored; raises BitsElsewhere if placement refuses the image here
    :param node: the name of this one
    :param tenant: returns the project whose image it is; '' for a public one
    :ivar movements: what came of each image, for the log
    :ivar ledgers: what came, for other nodes that ask for it
    :ivar came: told (image, manifest, chunks, stored bytes, who gave them) of
        what came, as soon as it is durable
    """

    def __init__(
        self,
        store: ChunkWriter,
        permit: Callable[[str, bytes], str],
        find: Find,
        node: str,
        movements: Movements,
        tenant: Callable[[str, bytes], str],
    ):
        self._store = store
        self._permit = permit
        self._find = find
        self._node = node
        self.movements = movements
        self._tables = TableCache()
        self._likenesses = Likenesses(store, find, tenant, self._tables)
        self.ledgers = Ledgers(node)
        self._arrivals = Arrivals(store, self._kept, self._failed)
        self._streams = Streams(self._keep)
        self.chunks_received = 0
        self.came: Callable[[str, bytes, int, int, str | None], None] = (
            lambda image, manifest, chunks, stored, source: None
        )

    # -- some chunks ------------------------------------------------------
    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        purpose: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> None:
        """Return when the named chunks are in the local chunk store.

        :raises BitsElsewhere, BitsUnavailable: see ``ChunkSource``
        """
        if reading is not None:
            names = names[: reading.needed]
        view = self._store.view([image_id], manifest)
        began = time.monotonic()
        for _ in range(_ATTEMPTS):
            missing = view.missing(names)
            if not missing:
                found = self._present(image_id, manifest)
                if reading is not None and found is not None:
                    self._read_ahead(found, view, reading, purpose)
                if not names or self._keep_present(image_id, manifest, names):
                    return
                continue
            transfer = self._transfer(image_id, manifest)
            absent = self._absent(transfer, missing)
            try:
                self._bring(transfer, view, absent, purpose, reading)
            except errors.ImageDataUnavailable:
                found = self._present(image_id, manifest)
                # Or else another one has taken its place.
                if found is transfer and not transfer.finds_others(began):
                    raise
        raise errors.ImageDataUnavailable(
            f'image {image_id}: chunks vanish as they arrive'
        )

    def _keep_present(
        self, image: str, manifest: bytes, names: Sequence[bytes]
    ) -> bool:
        """Keep chunks that are here; say whether they still are.

        They may be another image's, which was deleted, and a collection on
        its way to them.
        """
        project = self._store.add_replica(image, manifest, '')
        try:
            return not self._arrivals.unknown(project, names)
        except (errors.StoreFull, errors.StoreUnusable):
            return True  # nothing is collected that can't be written to

    def _present(self, image: str, manifest: bytes) -> Transfer | None:
        """Return the transfer of an image's data, if there is one."""
        with self._streams.lock:
            return self._streams.transfers.get((image, manifest))

    def _transfer(self, image: str, manifest: bytes) -> Transfer:
        """Return the transfer of an image's data."""
        wanted = Wanted(
            image,
            manifest,
            self._store.add_replica(
                image, manifest, self._permit(image, manifest)
            ),
        )
        with self._streams.lock:
            found = self._streams.transfers.get((image, manifest))
            if found is not None and found.wanted != wanted:
                # Its chunks are kept among others now. Nobody hears of the
                # old ones any more: who waits for some has to ask again.
                found.fail(
                    errors.ImageDataUnavailable(f'image {image} has moved')
                )
                found = None
            if found is None:
                found = Transfer(
                    wanted,
                    Tables(
                        lambda: self._store.view([image], manifest),
                        self._tables,
                    ),
                    lambda: self._find(image, manifest),
                    random.Random(f'{self._node} {image}'),
                    bases=Bases(
                        lambda: self._likenesses.find(*wanted),
                        self._likenesses.open,
                    ),
                )
                self._streams.transfers[image, manifest] = found
            found.used = time.monotonic()
        return found

    def _absent(
        self, transfer: Transfer, missing: Iterable[bytes]
    ) -> list[bytes]:
        """Take what the project has here already; return the others."""
        missing = list(missing)
        wanted = transfer.wanted
        absent = self._arrivals.unknown(wanted.project, missing)
        self._tell(wanted, len(missing) - len(absent))
        return absent

    def _bring(
        self,
        transfer: Transfer,
        view: ChunkView,
        names: list[bytes],
        purpose: Priority,
        reading: ReadPosition | None,
    ) -> None:
        """Fetch chunks, and wait for them."""
        transfer.look()
        if transfer.wanted.manifest in names:
            self._open(transfer, view, purpose, reading)
            names = view.missing(names)
        if not names:
            return
        start = reading.start if reading else 0
        places = self._placed(transfer, names, start, purpose)
        waiter = self._want(transfer, view, places, purpose)

        def read_ahead() -> None:
            if reading is not None:
                self._read_ahead(transfer, view, reading, purpose)

        read_ahead()
        self._wait(transfer, waiter, meanwhile=read_ahead)

    def _open(
        self,
        transfer: Transfer,
        view: ChunkView,
        purpose: Priority,
        reading: ReadPosition | None,
    ) -> None:
        """Fetch the manifest itself, and with it what a reader needs next."""
        wanted = transfer.wanted
        waiter = Waiter({wanted.manifest: None}, purpose)
        with transfer.opening[not waiter.is_reader]:
            if not view.missing([wanted.manifest]):
                return
            with self._streams.lock:
                transfer.expect(waiter)
            try:
                received = list(
                    open_manifest(
                        wanted,
                        transfer.look(),
                        reading,
                        purpose,
                        transfer.opened,
                    )
                )
                # Readers request the other chunks as soon as the manifest is
                # stored, so mark all of them as received before storing any.
                with self._streams.lock:
                    for _, name, _ in received:
                        transfer.storing(name)
                for label, name, data in received:
                    self._keep(transfer, label, name, data)
            except BaseException:
                with self._streams.lock:
                    transfer.leave(waiter)
                raise
            self._wait(transfer, waiter)

    def _placed(
        self,
        transfer: Transfer,
        names: Sequence[bytes],
        start: int,
        purpose: Priority,
    ) -> Places:
        """Return the places of chunks in the manifest.

        :param start: where in the image they are, about
        :raises BitsUnavailable: one has none, as far as is known here
        """
        wanted = transfer.wanted
        for _ in range(_ATTEMPTS):
            found, lacking = transfer.tables.find(
                wanted.manifest, names, start
            )
            if lacking is None:
                break
            # Whoever reads knows that part of the manifest: it went by when
            # there was no room for it.
            self.ensure(wanted.image, wanted.manifest, [lacking], purpose)
        unlisted = set(names) - found.keys()
        if unlisted:
            raise errors.ImageDataUnavailable(
                f'image {wanted.image}: {len(unlisted)} chunks are not in '
                f'what is here of its manifest'
            )
        return found

    def _want(
        self,
        transfer: Transfer,
        view: ChunkView,
        places: Places,
        purpose: Priority,
    ) -> Waiter:
        """Begin to wait for chunks that somebody wants."""
        waiter = Waiter(places, purpose)
        with self._streams.lock:
            transfer.expect(waiter)
        # Some may have come before they were expected.
        missing = view.missing(places)
        with self._streams.lock:
            waiter.came(places.keys() - set(missing))
            self._streams.bring(transfer, waiter)
        return waiter

    def _wait(
        self,
        transfer: Transfer,
        waiter: Waiter,
        stopped: Callable[[], bool] = lambda: False,
        meanwhile: Callable[[], None] = lambda: None,
    ) -> None:
        """Wait until chunks are here.

        :param meanwhile: called now and then
        :raises BitsUnavailable: nobody gives them
        """
        try:
            while not waiter.over.wait(_LOOK_SECONDS) and not stopped():
                transfer.look()
                meanwhile()
                with self._streams.lock:
                    if waiter.elsewhere:
                        self._streams.bring(transfer, waiter)
                    self._streams.staff()
        finally:
            with self._streams.lock:
                transfer.leave(waiter)
        if waiter.error is not None:
            raise waiter.error

    def _read_ahead(
        self,
        transfer: Transfer,
        view: ChunkView,
        reading: ReadPosition,
        purpose: Priority,
    ) -> None:
        """Have fetched what a reader needs after what it waits for."""
        with self._streams.lock:
            ahead = transfer.lacks_ahead(reading.reader, reading.start)
        if not ahead:
            return

        def absent(names: Collection[bytes]) -> Collection[bytes]:
            missing = view.missing(names)
            return self._absent(transfer, missing) if missing else ()

        places, until = look_ahead(transfer.tables, reading, ahead, absent)
        with self._streams.lock:
            transfer.read(reading.reader, places, purpose, until)
            self._streams.staff()

    # -- what comes -------------------------------------------------------
    def _keep(
        self, transfer: Transfer, source: str, name: bytes, data: bytes
    ) -> None:
        self._arrivals.put(
            name, data, transfer.wanted.project, (transfer.wanted, source)
        )

    def _kept(self, arrivals: Sequence[Arrival]) -> None:
        """Chunks of one project are durable."""
        names = [each.name for each in arrivals]
        self.chunks_received += len(names)
        its: dict[tuple[Wanted, str], list[int]] = {}
        for each in arrivals:
            its.setdefault(each.owner, []).append(len(each.stored))
        for (wanted, source), sizes in its.items():
            self._tell(wanted, len(sizes), sum(sizes), source)
        with self._streams.lock:
            for transfer in self._streams.transfers.values():
                if transfer.wanted.project == arrivals[0].project:
                    self.ledgers.got(
                        transfer.wanted.manifest, transfer.came(names)
                    )

    def _failed(self, arrivals: Sequence[Arrival], error: Exception) -> None:
        """Chunks of one project can't be stored."""
        with self._streams.lock:
            for wanted in {each.owner[0] for each in arrivals}:
                transfer = self._streams.transfers.pop(wanted[:2], None)
                if transfer is not None:
                    transfer.fail(error)

    def _tell(
        self,
        wanted: Wanted,
        chunks: int,
        stored: int = 0,
        source: str | None = None,
    ) -> None:
        if chunks:
            self.came(wanted.image, wanted.manifest, chunks, stored, source)

    def close_sessions(self) -> None:
        """Close all write sessions. Running transfers open new ones.

        :raises StoreFull, StoreUnusable: a session could not be committed and
            was aborted; the chunks that it had stored remain
        """
        self._arrivals.close_idle_sessions(force=True)

    def close_idle_sessions(self, force: bool = False) -> None:
        """Close the packs in use, and forget transfers, once nothing came for
        a while."""
        self.movements.log_ended(force)
        with self._streams.lock:
            self._streams.forget(_KEPT_SECONDS)
        self._arrivals.close_idle_sessions(force)
