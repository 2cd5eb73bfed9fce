# SPDX-License-Identifier: Apache-2.0
"""Finds the active images that have no complete replica at a reachable node.

Every node answers this for itself, under every placement policy. It remembers
for each image the nodes that prove it readable, usually just one. An image is
examined again only if its records change, or the route to one of these nodes.

Commands that remove a site or node cannot wait for that, and probe all nodes.

The same results tell API users where an image is (``os_geo_availability``).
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
from glance_geo.core.records import replica_index
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import lookup, safety
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.replicas.lease_relay import route_to
from glance_geo.replication.rpc.local_messages import SiteView, SiteViewRequest
from glance_geo.replication.rpc.messages import (
    LEASES,
    DigestRequest,
    LeaseRequest,
)
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.runtime import Runtime

_ROUND_SECONDS = 10.0
# Time for the report of a new replica to arrive, or for an agent to restart.
_GRACE_SECONDS = 60.0
# A long queue is worked off in slices, with pauses of the same length.
_SLICE_SECONDS = 0.2
# Unavailable images that each round examines even without a change, because an
# audit can remove a record silently.
_RECHECKS = 20
# Interval between two probes of a node that has a replica (a "holder").
_PROBE_SECONDS = 60.0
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
    """

    holders: frozenset[str] | None = None
    availability: Availability | None = None
    home: str | None = None
    updated_at: int | None = None


class AvailabilityMonitor:
    """Tracks the images whose data this node cannot obtain.

    The public methods may be called from any thread.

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
        # Protects ``_since``, and the four attributes that ``note`` writes.
        self._lock = threading.Lock()
        self._changed_images: set[str] = set()
        self._changed_pages: set[str] = set()
        # Site -> its nodes (none if it is retired) and its zone.
        self._sites: dict[str, tuple[Sequence[str], str]] = {}
        self._site_records: dict[str, Record] = {}
        self._examined_sites = self._sites.copy()
        self._routes: Routes = {}
        self._queue: dict[str, None] = {}
        self._findings: dict[str, _Finding] = {}
        self._shared = functools.lru_cache(1024)(lambda nodes: nodes)
        # Holder -> monotonic time of its next probe.
        self._probe_due: dict[str, float] = {}
        self._silent_nodes: set[str] = set()
        # Unavailable image -> monotonic time at which it was first found so.
        self._since: dict[str, float] = {}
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
            elif record.kind == 'holding' and replica_index.is_page(record.id):
                self._changed_pages.add(record.id)
            elif record.kind in ('image', 'placement', 'holding'):
                self._changed_images.add(replica_index.image_of(record.id))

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
        if self.task.attempt('Finding unavailable images', self._examine):
            return _SLICE_SECONDS if self._queue else _ROUND_SECONDS
        return _ROUND_SECONDS

    def _examine(self) -> None:
        self._enqueue_changes()
        deadline = self._clock.monotonic() + _SLICE_SECONDS
        for image in list(itertools.islice(self._queue, 1000)):
            # An image that fails moves to the end, so that it blocks no other.
            self._queue[image] = self._queue.pop(image)
            self._track(image, self._find(image))
            del self._queue[image]
            if self._clock.monotonic() >= deadline:
                return

    def _enqueue_changes(self) -> None:
        own_nodes = self._contacts.node_statuses()
        with self._lock:
            images, self._changed_images = self._changed_images, set()
            pages, self._changed_pages = self._changed_pages, set()
            sites = self._sites.copy()
        routes = self._find_routes(sites) | {
            node: None
            for node, status in own_nodes.items()
            if status.state != 'down' or node == self._contacts.node
        }
        if sites != self._examined_sites:
            images.update(self._findings)
        if routes != self._routes:
            changed = routes.items() ^ self._routes.items()
            images.update(self._depending_on(node for node, _ in changed))
            if own_nodes.keys() & (routes.keys() - self._routes.keys()):
                # The node may have replicas of images that count as remote.
                images.update(self._findings)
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

    def _find_routes(
        self, sites: Mapping[str, tuple[Sequence[str], str]]
    ) -> dict[str, str | None]:
        return {
            node: peer.relay
            for site, peer in self._contacts.peers.items()
            if site in sites and (peer.reachable is not False or peer.relay)
            for node in sites[site][0]
            if node not in self._silent_nodes
        }

    def _depending_on(self, nodes: Iterable[str]) -> list[str]:
        """Return the images whose availability some nodes can change."""
        changed = set(nodes)
        return [
            image
            for image, finding in self._findings.items()
            if (holders := finding.holders) is not None
            and (not holders or not holders.isdisjoint(changed))
        ]

    def _find(self, image: str) -> _Finding | None:
        """Examine an image. Changes no state, so any thread may call it.

        :returns: None if the image does not exist, or a record is unreadable,
            which has its own alert
        """
        try:
            record = self._records.get('image', image)
            if record is None or (info := read_image_info(record)).deleted:
                return None
            return self._search(info)._replace(
                home=self._current_home(info.home),
                updated_at=resolved_values(record).get('updated_at'),
            )
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return None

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
        likely = [n for n in nodes if n.partition('/')[0] in (site, info.home)]
        for candidates in (likely, nodes):
            timed, unknown = lookup.read_available_reports(
                self._records, info, candidates
            )
            reports = [each.report for each in timed]
            replicas = lookup.replicas_of(self._records, info, reports)
            sources = safety.find_sources(replicas, {*candidates}).nodes
            if complete := sources & replicas.complete:
                local = {n for n in complete if n.partition('/')[0] == site}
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
        if finding is None:
            self._findings.pop(image, None)
        else:
            # Many images have the same holder, so they share one set.
            shared = self._shared(holders)
            self._findings[image] = finding._replace(holders=shared)
            for node in holders or ():
                self._probe_due.setdefault(node, self._clock.monotonic())
        with self._lock:
            # Inserting it again gives other images their turn in the rechecks.
            since = self._since.pop(image, self._clock.monotonic())
            if holders == frozenset():
                self._since[image] = since

    def _probe(self) -> float:
        """Probe one holder, because gossip contacts only some sites, and only
        one node of each.
        """
        now, peers = self._clock.monotonic(), self._contacts.peers
        due = [
            (at, node, peer)
            for node, at in self._probe_due.copy().items()
            if at <= now and (peer := peers.get(node.partition('/')[0]))
        ]
        if not due:
            return _ROUND_SECONDS
        _, node, peer = min(due)
        self._probe_due[node] = now + _PROBE_SECONDS
        client = self._contacts.nodes.for_site(peer.client).get(NodeName(node))
        if peer.retired or client is None:
            del self._probe_due[node]
        elif client is not peer.client and (peer.reachable or peer.relay):
            if not self._responds(client):
                self._silent_nodes.add(node)
                self._probe_due[node] = now
                return _ROUND_SECONDS
        elif peer.tried < now - _PROBE_SECONDS:
            peer.schedule_probe()
        self._silent_nodes.discard(node)
        return _ROUND_SECONDS
