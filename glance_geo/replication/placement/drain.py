# SPDX-License-Identifier: Apache-2.0
"""Handing on what a site has, before it leaves: when it is switched off,
nothing may be lost.

Each copy here needs another site that promises to keep its own, as one that
is evicted does (``eviction``); a site that leaves makes no such promise any
more. Where no other site has an image, and none wants it, one of them becomes
its home, and so pulls it. Nothing is removed here: a site that stays after all
has what it had.
"""

import contextlib
import itertools
import logging
import time
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Sequence,
    Set,
)
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images import progress
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.interfaces.chunks import ChunkCounts
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import read_reports
from glance_geo.core.topology import NodeName
from glance_geo.core.transfer.stats import RateMeter
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.placement.drain_progress import HandingOn
from glance_geo.replication.placement.handoff import Heirs, Stuck, Waits
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.leases import Copy, Promises
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.work_queue import backoff_delay
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.sync.gossip import PeerSyncs

LOG = logging.getLogger(__name__)

CALL = '/v1/leave'
"""By which a site asks another one to release it."""

# Between looks at the images that are left, or as long as one took; longer
# while nothing comes of it.
_PAUSE_SECONDS = 1.0
_IDLE_SECONDS, _IDLE_PART = 10.0, 10
# All images are looked at again: users may go on to upload, and other sites to
# come and go. At most a tenth of the time goes into that.
_ALL_SECONDS = 30.0
_ALL_PART = 10
# So many images are handed on together, and written at once.
_TOGETHER, _AT_ONCE = 500, 8
# How many of the nearest sites are asked whether they have all records, how
# often, and how long after one another: they may be hearing of the last ones.
_ASKED, _TRIES, _TRY_SECONDS = 4, 10, 0.5
# How fast it goes is said as of the last minute.
_RATE_SECONDS = 60.0
_REJECTED = (
    'other sites reject its record as invalid: correct or delete the image'
)


class Departure:
    """Hands on what one site has, from when it is to leave.

    :param syncs: the exchange with each peer
    :param nodes: of sites that have several
    :param written: called when records changed here
    :param released: called when this site takes part no more
    :ivar progress: None: the site stays
    """

    def __init__(
        self,
        site: str,
        log: SiteRecords,
        store: ChunkCounts,
        syncs: PeerSyncs,
        nodes: NodeClients,
        evictor: Evictor,
        written: Callable[[], None],
        released: Callable[[], None],
    ):
        self._site = site
        self._log = log
        self._store = store
        self._syncs = syncs
        self._nodes = nodes
        self._written = written
        self._released = released
        self._heirs = Heirs(
            site, log, store, syncs, written, evictor.shares.promised
        )
        self._promises = Promises()
        self._meter = RateMeter(_RATE_SECONDS)
        self._all_due = 0.0
        self._in_vain = 0
        # Counts who began or cancelled it: what was found before is old then.
        self._asked = 0
        self.progress: HandingOn | None = None
        self.worker = Worker('drain', self._run)

    def start(self) -> None:
        """Go on with what was begun before a restart."""
        self.worker.start()

    # -- what an operator asks for ----------------------------------------
    def begin(self) -> None:
        """Hand on all there is, also after a restart, until ``cancel``.

        :raises SiteRetired: this site has left
        """
        since = membership.retired(self._log.get('site', self._site))
        if since is not None:
            raise errors.SiteRetired(
                membership.refusal(self._log, self._site, since)
            )
        if membership.set_leaving(self._log, self._site, True):
            self._written()
        # Whoever asks wants to know how it is now.
        self._restart()

    def cancel(self) -> None:
        """Stay. What was handed on is at both sites."""
        if membership.set_leaving(self._log, self._site, False):
            self._written()
        self._restart()

    def _restart(self) -> None:
        """Discard the progress and the cached leases, and check again.

        Another node may have cancelled the drain in the meantime, and other
        sites may have evicted their replicas then.
        """
        self._asked += 1
        self.progress = None
        self._promises.forget()
        self._heirs.forget()
        self.worker.wake()

    def leave(self) -> str:
        """Have another site release this one; return its name.

        :raises PeerRefused: none does; the text says why
        """
        own = self._log.vector()
        causes = []
        for sync in self._heirs.near():
            peer = sync.peer
            try:
                with contextlib.suppress(errors.SiteRetired):  # it did before
                    peer.ask(CALL, {'vector': own})
                membership.learn(self._log, peer.standing())
                self._released()
                return peer.site
            except errors.GeoError as error:
                causes.append(str(error))
        raise errors.PeerRefused(
            f'no other site releases site {self._site}: '
            f'{"; ".join(causes) or "none can be reached"}'
        )

    # -- the work ---------------------------------------------------------
    def _run(self) -> float | None:
        record = self._log.get('site', self._site)
        if not membership.leaving(record):
            self.progress = None  # another node may have cancelled the drain
            return None
        if membership.retired(record):
            return None
        try:
            pause = self.once()
        except errors.GeoError as error:
            self.progress = HandingOn(error=str(error))
            raise
        if self.progress is not None:
            self._meter.update_total(self.progress.moved, time.monotonic())
        return pause

    def once(self) -> float:
        """Hand on what can be now, and note how far it is. May be repeated.

        :returns: after how many seconds that is worth it
        """
        began, asked, known = time.monotonic(), self._asked, self.progress
        sites = list(self._log.sites())
        if known and known.looked and known.left and began < self._all_due:
            before = len(known.left), known.moved
            self._hand_on(list(self._still_left(known)), known, sites)
            if not known.left:
                return 0.0  # once more, to be sure
            is_new = (len(known.left), known.moved) != before
            self._in_vain = 0 if is_new else self._in_vain + 1
            took = time.monotonic() - began
            return backoff_delay(
                1 + self._in_vain,
                max(_PAUSE_SECONDS, took),
                max(_IDLE_SECONDS, _IDLE_PART * took),
            )
        images = list(self._all_here(sites))
        found = HandingOn.of(images)
        if known is None or known.error:
            self.progress = found
        self._hand_on(images, found, sites)
        if self.worker.stopping:
            return 0.0
        if not found.left:
            found.records_at = self._find_records()
            found.safe = found.records_at is not None
        found.looked = True
        if found.safe and not (known and known.safe):
            LOG.info(
                'Site %s may be switched off: other sites have all of its %d '
                'images, and its records',
                self._site,
                found.images,
            )
        if self._asked == asked:
            self.progress = found
        took = time.monotonic() - began
        self._all_due = time.monotonic() + max(_ALL_SECONDS, _ALL_PART * took)
        if found.safe:
            return _ALL_SECONDS
        return _PAUSE_SECONDS if found.left else max(_PAUSE_SECONDS, took)

    @property
    def is_draining(self) -> bool:
        """Whether any node of this site has started a drain."""
        return membership.leaving(self._log.get('site', self._site))

    def status(self) -> dict[str, Any] | None:
        """Return how far it is, for the node's status."""
        found = self.progress
        return (
            None
            if found is None
            else found.status(self._meter.rate(time.monotonic()))
        )

    # -- images -----------------------------------------------------------
    def _all_here(self, sites: Iterable[Record]) -> Iterator[ImageInfo]:
        """Yield the images of which something would go with this site."""
        own = membership.nodes_at(
            record for record in sites if record.id == self._site
        )
        copies = self._store.replicas()
        for record in self._log.list_strict('image'):
            bits = read_image_info(record)
            if not bits.deleted and (
                bits.home == self._site
                or self._is_rejected(record)
                or any(its.site == self._site for its in bits.site_local)
                or not copies.isdisjoint(
                    itertools.product(bits.names, bits.manifests)
                )
                or any(holding['total'] for holding in self._held(bits, own))
            ):
                yield bits

    def _is_rejected(self, record: Record | None) -> bool:
        """Return True if peers quarantine a record. Their version vectors
        pass such a record, although they lack its latest changes."""
        return (
            record is not None
            and not self._log.replicates
            and bool(validation.invalid_fields(record))
        )

    def _still_left(self, known: HandingOn) -> Iterator[ImageInfo]:
        """Yield the images that are left as they are now."""
        for image in [*known.left]:
            record = self._log.get('image', image)
            bits = None if record is None else read_image_info(record)
            if bits is None or bits.deleted:
                known.end(image)
            else:
                yield bits

    def _hand_on(
        self,
        images: Sequence[ImageInfo],
        found: HandingOn,
        sites: Sequence[Record],
    ) -> None:
        """Hand on some images, and note how far each is."""
        members = {*self._syncs.members()}
        self._heirs.leaving = {
            record.id for record in sites if membership.leaving(record)
        }
        staying = members - {self._site, *self._heirs.leaving}
        for sync in self._syncs.values():
            # A node that does not lead its site may never have called a peer.
            if sync.reachable is None:
                sync.ask_soon()
        nodes = membership.nodes_at(
            record for record in sites if record.id in members
        )
        for start in range(0, len(images), _TOGETHER):
            if self.worker.stopping:
                return
            some = images[start : start + _TOGETHER]
            self._hand_on_some(some, found, nodes, staying)

    def _hand_on_some(
        self,
        images: Iterable[ImageInfo],
        found: HandingOn,
        nodes: Sequence[NodeName],
        staying: Set[str],
    ) -> None:
        """Hand on some images together.

        :param nodes: of the sites that take part
        :param staying: the names of those that stay
        """
        copies: dict[str, list[Copy]] = {}

        def hand_on(bits: ImageInfo) -> None:
            if self.worker.stopping:
                return
            if self._is_rejected(self._log.get('image', bits.image)):
                found.stick(bits.image, _REJECTED)
                return
            held = self._held(bits, nodes)
            try:
                copies[bits.image] = self._heirs.hand_on(bits, held, staying)
            except Stuck as why:
                found.stick(bits.image, str(why))
            except (Waits, errors.GeoError) as why:
                found.wait(
                    bits.image, str(why), self._left(bits, held, staying)
                )

        # What is written at once is made durable together.
        with ThreadPoolExecutor(_AT_ONCE, 'departure') as pool:
            for done in [pool.submit(hand_on, bits) for bits in images]:
                done.result()
        refused = self._promises.ask(
            [copy for each in copies.values() for copy in each],
            self._reached(),
        )
        for image in copies:
            if image in refused:
                found.wait(image, refused[image], 0)
            else:
                found.end(image)

    def _reached(self) -> dict[NodeName, PeerClient]:
        """Return the nodes of the sites that answer and stay, the nearest
        first."""
        return {
            node: peer
            for sync in self._heirs.near()
            for node, peer in self._nodes.of(sync.peer).items()
        }

    def _held(
        self, bits: ImageInfo, nodes: Iterable[NodeName]
    ) -> list[ReplicaReport]:
        """Return what some nodes hold of an image; also of those that have
        nothing, but say why."""
        return [
            told.report
            for told in read_reports(self._log, bits, nodes)
            if told.report['total'] or told.report.get('pull')
        ]

    def _left(
        self,
        bits: ImageInfo,
        held: Iterable[ReplicaReport],
        staying: Collection[str],
    ) -> int:
        """Return how many bytes of an image no site has that stays."""
        size, placement = (
            bits.size or 0,
            decisions.Placement(self._log, bits, include_prefetch=False),
        )
        return size - max(
            (
                progress.compute_progress(
                    size, placement.at(holding['site']), bits.ready, holding
                ).present_bytes
                for holding in held
                if holding['site'] in staying and bits.matches_report(holding)
            ),
            default=0,
        )

    # -- records ----------------------------------------------------------
    def _find_records(self) -> str | None:
        """Return a site that has all that was written here; wait a while for
        one that is about to."""
        for _ in range(_TRIES):
            found = self._has_all()
            if found is not None or self.worker.stopping:
                return found
            self.worker.pause(_TRY_SECONDS)
        return None

    def _has_all(self) -> str | None:
        """Return a site that has all that was written here; None: none."""
        mine = self._log.vector()
        for sync in self._heirs.near()[:_ASKED]:
            if self._log.replicates:
                return sync.peer.site
            try:
                theirs = validation.parse_vector(
                    sync.peer.digest({}).get('vector')
                )
            except errors.GeoError:
                continue
            if not retirement.lacking(self._site, mine, theirs):
                return sync.peer.site
        return None
