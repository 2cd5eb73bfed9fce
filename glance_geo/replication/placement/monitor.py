# SPDX-License-Identifier: Apache-2.0
"""Finds the images that are unavailable or under-replicated.

Every node determines for itself whether each active image has a complete
replica at a reachable node. It remembers the nodes that prove the image
readable, usually just one. The same results tell API users where an image is
(``os_geo_availability``).

Counting all replicas takes the reports of all required sites, so only the
leader of the site that coordinates an image does that, in the same
examination.

An image is examined again only if its records change, or the route to a node
that the result depends on. Commands that remove a site or node cannot wait for
that, and probe all nodes.
"""

import enum
import functools
import itertools
import math
import threading
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.decisions import Placement, current_home
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.plan import Coordination
from glance_geo.core.records import replica_index
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import lookup, safety
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.topology import NodeName, site_of
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.placement.under_replication import (
    Members,
    ReplicaCount,
    UnderReplicatedImages,
    count_replicas,
    needs_several_sites,
)
from glance_geo.replication.replicas.lease_relay import route_to
from glance_geo.replication.rpc.local_messages import SiteView, SiteViewRequest
from glance_geo.replication.rpc.messages import (
    LEASES,
    DigestRequest,
    LeaseRequest,
)
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.runtime import Runtime

# Interval between two examinations of the changed images.
_ROUND_SECONDS = 10.0
# Time for the report of a new replica to arrive, or for an agent to restart.
_GRACE_SECONDS = 60.0
# A long queue is worked off in slices, with pauses of the same length.
_SLICE_SECONDS = 0.2
# The pause also lasts this multiple of the time spent on counting replicas,
# which is slow with hundreds of sites.
_COUNT_PAUSE_FACTOR = 10
# Unavailable images that each round examines even without a change, because an
# audit can remove a record silently.
_RECHECKS = 20
# Interval between two probes of a node that has a replica (a "holder").
_PROBE_SECONDS = 60.0
# The same for a node whose replica is only counted, which is less urgent.
_COUNTED_PROBE_SECONDS = 600.0
# Changed images that one request for views examines ahead of the next round.
_REFRESHES = 3
# Number of nodes that a command probes at the same time.
_CONCURRENT_PROBES = 32
# Time that a command waits for the responses of each hundred nodes.
_RESPONSE_SECONDS = 5.0

Routes = Mapping[str, str | None]
"""Reachable node -> the core site that relays to it; None if it is direct."""


class Availability(enum.StrEnum):
    """Whether the users of this site can download an image's data."""

    LOCAL = 'local'
    REMOTE = 'remote'
    FORBIDDEN = 'forbidden'
    UNAVAILABLE = 'unavailable'


class _Finding(NamedTuple):
    """The result of examining one image.

    :ivar holders: reachable nodes that together have the data. Empty if there
        are none; None if the image needs no replica.
    :ivar availability: None if the image has no data, or no holder is known
    :ivar updated_at: identifies the version of the image that was examined
    :ivar is_multi_site: the image's policy asks for replicas
    :ivar replicas: None unless this node counts the image's replicas
    """

    holders: frozenset[str] | None = None
    availability: Availability | None = None
    home: str | None = None
    updated_at: int | None = None
    is_multi_site: bool = False
    replicas: ReplicaCount | None = None

    def depends_on(self, nodes: set[str]) -> bool:
        """Return True if a change at some nodes can alter the finding."""
        holders, count = self.holders, self.replicas
        if count and (count.shortfall or count.nodes & nodes):
            return True
        return holders is not None and (not holders or bool(holders & nodes))


class ReplicaMonitor:
    """Tracks the images whose data this node cannot obtain, and the
    under-replicated images that it coordinates.

    The public methods may be called from any thread.

    :ivar under_replicated: the results of counting replicas
    :ivar task: examines the images that have changed
    :ivar probe_task: checks that the nodes with the replicas still respond
    """

    def __init__(
        self, runtime: Runtime, records: RecordReader, contacts: PeerDirectory
    ):
        self._clock = runtime.clock
        self._probe_limit = runtime.limit(_CONCURRENT_PROBES)
        self._records = records
        self._contacts = contacts
        # Protects ``_since``, and the attributes that ``note`` writes.
        self._lock = threading.Lock()
        self._changed_images: set[str] = set()
        self._changed_pages: set[str] = set()
        # Site -> its nodes (none if it is retired) and its zone.
        self._sites: dict[str, tuple[Sequence[str], str]] = {}
        self._site_records: dict[str, Record] = {}
        self._draining = frozenset[str]()
        # The arguments of the last call of ``coordinate``.
        self._coordination: Coordination | None = None
        self._dead_sites: Mapping[str, float] = {}
        # The inputs of the current findings.
        self._examined_coordination: Coordination | None = None
        self._examined_sites = self._sites.copy()
        self._members = Members({}, set(), set(), {})
        self._routes: Routes = {}
        self._queue: dict[str, None] = {}
        self._findings: dict[str, _Finding] = {}
        self._shared = functools.lru_cache(1024)(lambda nodes: nodes)
        self._counting_seconds = 0.0
        # Node -> monotonic time of its next probe.
        self._holder_probes: dict[str, float] = {}
        self._counted_probes: dict[str, float] = {}
        self._silent_nodes: set[str] = set()
        # Unavailable image -> monotonic time at which it was first found so.
        self._since: dict[str, float] = {}
        self.under_replicated = UnderReplicatedImages(self._clock)
        self.task = runtime.task('availability', self._run, _ROUND_SECONDS)
        self.probe_task = runtime.task('holders', self._probe, _ROUND_SECONDS)

    def note(self, record: Record) -> None:
        """Take note of a new or changed record. Idempotent."""
        with self._lock:
            if record.kind == 'site':
                self._site_records[record.id] = record
                nodes = membership.nodes_of(record, record.id)
                self._sites[record.id] = (
                    [] if membership.retired(record) else [*nodes],
                    SiteInfo.from_record(record).zone,
                )
                self._draining -= {record.id}
                if membership.leaving(record):
                    self._draining |= {record.id}
            elif record.kind == 'holding' and replica_index.is_page(record.id):
                self._changed_pages.add(record.id)
            elif record.kind in ('image', 'placement', 'holding'):
                self._changed_images.add(replica_index.image_of(record.id))

    def coordinate(
        self,
        coordination: Coordination | None,
        dead_sites: Mapping[str, float],
    ) -> None:
        """Select the images whose replicas this node counts.

        :param coordination: None to count no replicas
        :param dead_sites: dead site -> its downtime in seconds
        """
        self._coordination, self._dead_sites = coordination, dead_sites

    def describe_missing(self, image: str) -> str | None:
        """Return one line that describes the missing replicas of any image.

        :returns: None if the image has all required replicas
        :raises BackendUnavailable: a replica report cannot be read
        """
        try:
            record = self._records.get('image', image)
        except errors.UNREADABLE_RECORD:
            return None
        if not (
            record and needs_several_sites(info := read_image_info(record))
        ):
            return None
        dead_sites = self._contacts.peers.dead_sites()
        members = self._find_members(self._find_routes(), dead_sites)
        _, shortfall = count_replicas(
            self._records, info, members, self._clock.time_us()
        )
        return shortfall.text() if shortfall else None

    def unavailable(self) -> list[str]:
        """Return the sorted IDs of the images that have been unavailable for
        at least a minute.
        """
        before = self._clock.monotonic() - _GRACE_SECONDS
        with self._lock:
            return sorted(i for i, at in self._since.items() if at <= before)

    def reachable_nodes(self) -> frozenset[str]:
        """Probe the nodes of all sites, and return the names of those that
        respond, directly or through a core site. Includes this node.

        Blocks for several seconds if a node has only just failed.
        """
        contacts = self._contacts
        clients = contacts.nodes.same_site()
        for peer in contacts.peers.values():
            if peer.reachable is not False or peer.relay:
                clients |= contacts.nodes.for_site(peer.client)
            if not peer.reachable:
                peer.schedule_probe()  # It may be back, or need a relay.
        deadline = self._clock.monotonic() + _RESPONSE_SECONDS * math.ceil(
            len(clients) / 100
        )
        reachable = [contacts.node]
        finished = {node: threading.Event() for node in clients}

        def probe(node: NodeName) -> None:
            is_late = self._clock.monotonic() > deadline
            if not is_late and self._responds(clients[node]):
                reachable.append(node)
            finished[node].set()

        for node in clients:
            self._probe_limit.spawn('probe', functools.partial(probe, node))
        for event in finished.values():
            self._clock.wait(event, max(0, deadline - self._clock.monotonic()))
        return frozenset(reachable)

    def _responds(self, client: PeerClient) -> bool:
        route = route_to(client, self._contacts.peers)
        try:
            if route is client:
                client.digest(DigestRequest(latest=True))
            else:
                # Core sites forward only lease requests. This one is empty.
                route.call(LEASES, LeaseRequest([]))
        except errors.GeoError:
            return False
        return True

    def site_views(self, request: SiteViewRequest) -> dict[str, SiteView]:
        """Return the home site and the availability of some images.

        The number of metadata reads is independent of the number of images.
        If many have just changed, their views are therefore outdated or
        missing until the next round, which then starts early.
        """
        views, refreshes = {}, _REFRESHES
        for image, updated_at in request.images.items():
            finding = self._findings.get(image)
            if refreshes and (
                finding is None
                or finding.updated_at != updated_at
                or image in self._changed_images
                or image in self._queue
            ):
                refreshes -= 1
                finding = self._find(image)
            if finding is not None:
                views[image] = SiteView(
                    finding.home, self._availability(image, finding)
                )
        if not (refreshes or self._queue):
            self.task.wake()
        return views

    def _availability(self, image: str, finding: _Finding) -> str | None:
        if finding.availability or finding.holders != frozenset():
            return finding.availability
        now = self._clock.monotonic()
        with self._lock:
            is_overdue = self._since.get(image, now) <= now - _GRACE_SECONDS
        return Availability.UNAVAILABLE if is_overdue else None

    def _run(self) -> float:
        self._counting_seconds = 0.0
        is_ok = self.task.attempt('Examining replicas', self._examine)
        return max(
            _SLICE_SECONDS if is_ok and self._queue else _ROUND_SECONDS,
            _COUNT_PAUSE_FACTOR * self._counting_seconds,
        )

    def _examine(self) -> None:
        self._enqueue_changes()
        deadline = self._clock.monotonic() + _SLICE_SECONDS
        for image in list(itertools.islice(self._queue, 1000)):
            # An image that fails moves to the end, so that it blocks no other.
            self._queue[image] = self._queue.pop(image)
            self._track(image, self._find(image, may_count=True))
            del self._queue[image]
            if self._clock.monotonic() >= deadline:
                return

    def _enqueue_changes(self) -> None:
        routes = self._find_routes()
        with self._lock:
            sites = self._sites.copy()
            images, self._changed_images = self._changed_images, set()
            pages, self._changed_pages = self._changed_pages, set()
        # A node of this site may have replicas of images that count as remote.
        arrived = map(site_of, routes.keys() - self._routes)
        if sites != self._examined_sites or self._contacts.site in arrived:
            images.update(self._findings)
        elif changed := routes.items() ^ self._routes.items():
            images.update(self._depending_on(node for node, _ in changed))
        images.update(self._update_members(routes))
        if pages:
            prefixes = tuple(map(replica_index.page_prefix, pages))
            images.update(
                image
                for image in self._depending_on(
                    replica_index.owner_of(page).removesuffix(
                        replica_index.IPFS_SUFFIX
                    )
                    for page in pages
                )
                if replica_index.image_prefix(image).startswith(prefixes)
            )
        self._examined_sites, self._routes = sites, routes
        images.update(itertools.islice(self._since, _RECHECKS))
        self._queue.update(dict.fromkeys(sorted(images)))

    def _update_members(self, routes: Routes) -> list[str]:
        """Adopt the current members and coordination, and return the images
        whose count must start, end or be repeated.
        """
        coordination, before = self._coordination, self._members
        if coordination is None and self._examined_coordination is None:
            return []
        self._members = members = self._find_members(routes, self._dead_sites)
        must_recount = (
            members.draining != before.draining
            or members.dead.keys() != before.dead.keys()
        )
        if coordination == self._examined_coordination and not must_recount:
            return []
        self._examined_coordination = coordination
        return [
            image
            for image, finding in self._findings.items()
            if self._counts(image, finding) != bool(finding.replicas)
            or (finding.replicas and must_recount)
        ]

    def _counts(self, image: str, finding: _Finding) -> bool:
        coordination = self._examined_coordination
        return (
            finding.is_multi_site
            and coordination is not None
            and coordination.coordinates(image, finding.home)
        )

    def _find_members(
        self, routes: Routes, dead: Mapping[str, float]
    ) -> Members:
        with self._lock:
            nodes = {site: n for site, (n, _) in self._sites.items() if n}
        reachable = {n for n in routes if site_of(n) not in dead}
        return Members(nodes, reachable, self._draining, dead)

    def _find_routes(self) -> Routes:
        contacts, sites = self._contacts, self._sites
        return {
            node: peer.relay
            for site, peer in contacts.peers.items()
            if site in sites and (peer.reachable is not False or peer.relay)
            for node in sites[site][0]
            if node not in self._silent_nodes
        } | {
            node: None
            for node, status in contacts.node_statuses().items()
            if status.state != 'down' or node == contacts.node
        }

    def _depending_on(self, nodes: Iterable[str]) -> list[str]:
        changed = set(nodes)
        return [i for i, f in self._findings.items() if f.depends_on(changed)]

    def _find(self, image: str, may_count: bool = False) -> _Finding | None:
        """Examine an image.

        :param may_count: also count the replicas if this node coordinates the
            image. Only ``task`` may set this.
        :returns: None if the image does not exist, or a record is unreadable,
            which has its own alert
        """
        try:
            record = self._records.get('image', image)
            if record is None or (info := read_image_info(record)).deleted:
                return None
            finding = self._search(info)._replace(
                home=self._current_home(info.home),
                updated_at=resolved_values(record).get('updated_at'),
                is_multi_site=needs_several_sites(info),
            )
            if may_count and self._counts(image, finding):
                return finding._replace(replicas=self._count(info))
            return finding
        except errors.UNREADABLE_RECORD:
            return None

    def _count(self, info: ImageInfo) -> ReplicaCount | None:
        started_at = self._clock.monotonic()
        try:
            count = count_replicas(
                self._records, info, self._members, self._clock.time_us()
            )
        except errors.BackendUnavailable:
            # The availability is known, so only the count waits for a retry.
            with self._lock:
                self._changed_images.add(info.image)
            return self._findings.get(info.image, _Finding()).replicas
        finally:
            self._counting_seconds += self._clock.monotonic() - started_at
        return count._replace(nodes=self._shared(count.nodes))

    def _current_home(self, home: str | None) -> str | None:
        with self._lock:
            if home not in self._sites or self._sites[home][0]:
                return home
            return current_home(home, self._site_records.values())

    def _search(self, info: ImageInfo) -> _Finding:
        if not info.ready:
            return _Finding()
        stores = {location.site for location in info.site_local}
        if self._contacts.site in stores:
            # Glance serves this copy even if the placement excludes the site.
            holders = frozenset([self._contacts.node])
            return _Finding(holders, Availability.LOCAL)
        if info.has_http_location:
            return _Finding(None, Availability.REMOTE)
        placement = Placement(self._records, info, is_advisory=True)
        if info.manifests or info.files:
            finding = self._search_replicas(info, placement)
        elif stores:
            # Only its own site reads a site-local store, with or without a
            # link. The data is lost if that site is retired.
            retired = {
                s for s, (n, _) in self._examined_sites.items() if not n
            }
            finding = _Finding(
                frozenset([self._contacts.node] if stores - retired else []),
                Availability.UNAVAILABLE,
            )
        else:
            return _Finding()
        if placement.denial(self._contacts.site):
            return finding._replace(availability=Availability.FORBIDDEN)
        return finding

    def _search_replicas(
        self, info: ImageInfo, placement: Placement
    ) -> _Finding:
        site, this_node = self._contacts.site, self._contacts.node
        routes = self._routes  # The task may replace the attribute.
        forbidden = {
            relay
            for relay in set(routes.values())
            if relay and placement.denial(relay) and not placement.denial(site)
        }
        nodes = [n for n, via in routes.items() if via not in forbidden]
        # Reading the reports of hundreds of nodes is slow, and rarely needed.
        likely = [n for n in nodes if site_of(n) in (site, info.home)]
        for candidates in (likely, nodes):
            timed, unknown = lookup.read_available_reports(
                self._records, info, candidates
            )
            reports = [each.report for each in timed]
            replicas = lookup.replicas_of(self._records, info, reports)
            sources = safety.find_sources(replicas, {*candidates}).nodes
            if complete := sources & replicas.complete:
                local = {n for n in complete if site_of(n) == site}
                nearest = min(complete & {this_node} or local or complete)
                return _Finding(
                    frozenset([nearest]),
                    Availability.LOCAL if local else Availability.REMOTE,
                )
        holders = frozenset({report.node for report in reports} | unknown)
        if sources or safety.are_shards_moving(info, reports):
            return _Finding(holders, Availability.REMOTE)
        return _Finding(holders if unknown else frozenset())

    def _track(self, image: str, finding: _Finding | None) -> None:
        holders = finding.holders if finding else None
        count = finding.replicas if finding else None
        self.under_replicated.update(image, count)
        if finding is None:
            self._findings.pop(image, None)
        else:
            # Many images have the same holder, so they share one set.
            shared = self._shared(holders)
            self._findings[image] = finding._replace(holders=shared)
            for node in holders or ():
                self._holder_probes.setdefault(node, self._clock.monotonic())
            for node in count.nodes if count else ():
                # The peer table already tracks a site that has one node.
                if len(self._members.nodes.get(site_of(node), ())) > 1:
                    self._counted_probes.setdefault(node, 0.0)
        with self._lock:
            # Inserting it again gives other images their turn in the rechecks.
            since = self._since.pop(image, self._clock.monotonic())
            if holders == frozenset():
                self._since[image] = since

    def _probe(self) -> float:
        self._probe_next(self._holder_probes, _PROBE_SECONDS)
        self._probe_next(self._counted_probes, _COUNTED_PROBE_SECONDS)
        return _ROUND_SECONDS

    def _probe_next(self, schedule: dict[str, float], interval: float) -> None:
        """Probe one node that is due, because gossip contacts only some sites,
        and only one node of each.
        """
        now, peers = self._clock.monotonic(), self._contacts.peers
        due = [
            (at, node, peer)
            for node, at in schedule.copy().items()
            if at <= now and (peer := peers.get(site_of(node)))
        ]
        if not due:
            return
        _, node, peer = min(due)
        schedule[node] = now + interval
        client = self._contacts.nodes.for_site(peer.client).get(NodeName(node))
        if peer.retired or client is None:
            del schedule[node]
        elif client is not peer.client and (peer.reachable or peer.relay):
            if not self._responds(client):
                self._silent_nodes.add(node)
                schedule[node] = now
                return
        elif peer.tried < now - interval:
            peer.schedule_probe()
        self._silent_nodes.discard(node)
