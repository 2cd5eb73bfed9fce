# SPDX-License-Identifier: Apache-2.0
"""The status of a node's agent, as one typed value.

Health checks, metrics, the status page and commands all read ``AgentStatus``.
The field names are the keys of ``glance-geo status -f json``, so renaming a
field changes the output. Fields have defaults, so that a command can read the
status of an agent that still runs the previous release.

Sizes are in bytes. A time that is a string is in ISO 8601 format.
"""

import dataclasses
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

import msgspec

from glance_geo.core import errors

Section = TypeVar('Section')

METADATA_BACKEND = 'metadata backend'
"""The key in ``AgentStatus.write_errors`` for failed writes of records."""
CHUNK_STORE = 'chunk store'
"""The key in ``AgentStatus.write_errors`` for failed writes of image data."""

_OMIT_NONE = 'omit_none'


def _optional() -> Any:
    """Declare a field whose key is absent from the output if it is None."""
    return field(default=None, metadata={_OMIT_NONE: True})


# -- the node ---------------------------------------------------------------
@dataclass(frozen=True)
class CertificateStatus:
    """This node's TLS certificate.

    :ivar days_left: negative if the certificate has expired
    :ivar expiry_timestamp: Unix time in seconds
    :ivar trusted_cas: common names of the trusted certificate authorities
    :ivar ca_needs_backup: the CA that signed the certificate was created on
        this host, and has never been backed up
    """

    days_left: int
    expires_at: str = ''
    expiry_timestamp: int = 0
    signed_by: str = ''
    trusted_cas: Sequence[str] = ()
    ca_needs_backup: bool = False


@dataclass(frozen=True)
class NodeStatus:
    """One node of this site.

    :ivar state: ``leader``, ``running``, ``down`` or ``unknown``
    :ivar address: the node's advertised address
    """

    state: str
    address: str | None = None


@dataclass(frozen=True)
class TaskStatus:
    """One background task.

    :ivar took_seconds: duration of the last run
    :ivar error: the step that failed in its last attempt, and the reason
    """

    name: str
    runs: int = 0
    last_run_seconds_ago: float | None = None
    took_seconds: float = 0.0
    error: str | None = None


@dataclass(frozen=True)
class Rejections:
    """The requests of one client that were rejected for one reason.

    :ivar since: Unix time of the first rejection, in seconds
    :ivar last: Unix time of the latest rejection, in seconds
    """

    client: str
    reason: str
    count: int
    since: int = 0
    last: int = 0
    ongoing: bool = False


@dataclass(frozen=True)
class PoolStatus:
    """The threads of a server's pool, and its running and queued requests."""

    threads: int = 0
    running: int = 0
    waiting: int = 0


@dataclass(frozen=True)
class ServerStatus:
    """One of the agent's HTTP servers.

    :ivar without_certificate: connections that have not authenticated yet
    :ivar congestion_control: name of the TCP congestion control algorithm
    """

    connections: int = 0
    without_certificate: int = 0
    rejected: Sequence[Rejections] = ()
    thread_pools: Mapping[str, PoolStatus] = field(default_factory=dict)
    congestion_control: str | None = None


# -- other sites ------------------------------------------------------------
@dataclass(frozen=True)
class PeerStatus:
    """This node's link to another site. None stands for unknown.

    :ivar gossip_peer: this node synchronizes with the site regularly
    :ivar reachable: whether the last request to the site succeeded
    :ivar bytes_per_s: throughput of the latest downloads from the site
    :ivar certificate_expiry_timestamp: Unix time in seconds
    :ivar audit_repaired: records that anti-entropy has repaired
    :ivar state: ``alive``, ``suspect`` or ``down``
    :ivar reached_by: a site that can reach the site while this one cannot
    :ivar relayed: ``reached_by`` is a core site, which passes on image data
    :ivar writes_to_send: local metadata writes that the site is not known to
        have; counted only on request, like ``writes_to_receive``
    """

    site: str
    address: str = ''
    gossip_peer: bool = True
    reachable: bool | None = None
    error: str | None = None
    rtt_ms: float | None = None
    estimated_rtt_ms: float | None = None
    bytes_per_s: int | None = None
    clock_ahead_seconds: int | None = None
    last_sync_seconds_ago: float | None = None
    certificate_days_left: int | None = None
    certificate_expiry_timestamp: int | None = None
    records_received: int = 0
    bytes_received: int = 0
    retired: bool = False
    audits: int = 0
    audit_repaired: int = 0
    state: str | None = None
    reached_by: str | None = None
    relayed: bool = False
    writes_to_send: int | None = _optional()
    writes_to_receive: int | None = _optional()


@dataclass(frozen=True)
class StalledWrites:
    """The backlogs of metadata writes that have not shrunk for two minutes.

    :ivar outgoing: site -> number of this site's writes that it lacks
    :ivar incoming: site -> number of writes that it has and this site lacks
    """

    outgoing: Mapping[str, int] = field(default_factory=dict)
    incoming: Mapping[str, int] = field(default_factory=dict)


# -- metadata ---------------------------------------------------------------
@dataclass(frozen=True)
class QuarantinedRecord:
    """One entry of the quarantine.

    :ivar peer: the site that sent the record, if it came from another site
    """

    id: str = ''
    kind: str = ''
    peer: str | None = None
    key: str = ''
    reason: str = ''


@dataclass(frozen=True)
class TombstoneStatus:
    """The garbage collection of tombstones.

    :ivar waiting: tombstones that are old enough but still wait for a site
    :ivar blocked_by: site -> number of tombstones that wait for that site
    :ivar collected: tombstones removed since the agent started
    """

    waiting: int = 0
    blocked_by: Mapping[str, int] = field(default_factory=dict)
    collected: int = 0


@dataclass(frozen=True)
class IndexStatus:
    """The last consistency check of the metadata's search index.

    :ivar missing_entries: names of records that the index lacked
    :ivar orphans: index entries that belonged to no record
    :ivar lost_records: names of records that have disappeared
    """

    checked_seconds_ago: float | None = None
    entries: int = 0
    repaired: int = 0
    missing_entries: Sequence[str] = ()
    orphans: Sequence[str] = ()
    lost_records: Sequence[str] = ()
    error: str | None = None


@dataclass(frozen=True)
class LocationKeysStatus:
    """The keys that sign image locations.

    :ivar accepted: key IDs, with the signing key first
    :ivar error: why the key file cannot be used
    :ivar mismatches: site -> {``unreported``: True}, or the IDs of its
        ``missing``, ``extra`` and ``different`` keys
    """

    accepted: Sequence[str] = ()
    error: str | None = None
    mismatches: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)


# -- replicas and transfers -------------------------------------------------
@dataclass(frozen=True)
class TransferPause:
    """A site or an image whose transfers an operator has paused.

    :ivar kind: ``site`` or ``image``
    :ivar name: site name or image ID; empty for all sites
    :ivar since: microseconds since 1970
    """

    kind: str = 'site'
    name: str = ''
    since: int = 0


@dataclass(frozen=True)
class TrafficStatus:
    """The image data that this node has transferred in one direction.

    :ivar rate_limits: site -> bytes per second; '' stands for all links
    :ivar bytes: site -> priority -> bytes since the agent started; '' stands
        for the retired sites
    :ivar failures: site -> reason -> number of failed requests
    :ivar waiting: priority -> number of requests that a limit delays now
    :ivar waited_seconds: priority -> total delay
    """

    rate_limits: Mapping[str, int | float] = field(default_factory=dict)
    bytes: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    failures: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    waiting: Mapping[str, int] = field(default_factory=dict)
    waited_seconds: Mapping[str, float] = field(default_factory=dict)

    def total_bytes(self, site: str = '') -> int:
        """Return the bytes exchanged with a site, by default with all."""
        sites = [site] if site else self.bytes
        return sum(sum(self.bytes.get(name, {}).values()) for name in sites)


@dataclass(frozen=True)
class TransfersStatus:
    """The pauses and the traffic of image transfers."""

    paused: Sequence[TransferPause] = ()
    received: TrafficStatus = TrafficStatus()
    sent: TrafficStatus = TrafficStatus()


@dataclass(frozen=True)
class ReadsStatus:
    """The image reads of this node's glance-api.

    :ivar waiting: reads that are waiting for chunks from other nodes
    :ivar waits: priority -> number of such waits since the agent started
    :ivar waited_seconds: priority -> total duration of the waits
    :ivar chunks_local: requested chunks that were already stored
    """

    waiting: int = 0
    waits: Mapping[str, int] = field(default_factory=dict)
    waited_seconds: Mapping[str, float] = field(default_factory=dict)
    chunks_local: int = 0
    chunks_missing: int = 0


@dataclass(frozen=True)
class UnderReplicatedImage:
    """An image that has too few healthy replicas."""

    healthy_replicas: int
    required_replicas: int
    since: str
    reason: str


@dataclass(frozen=True)
class UnderReplicationStatus:
    """The under-replicated images that this site coordinates.

    :ivar overdue: images that have been under-replicated for an hour
    :ivar unavailable: active images of any site and policy that have had no
        complete replica at a reachable node for a minute
    :ivar oldest: image ID -> details, for the longest-standing cases
    """

    images: int = 0
    overdue: int = 0
    unavailable: int = 0
    oldest: Mapping[str, UnderReplicatedImage] = field(default_factory=dict)


@dataclass(frozen=True)
class DrainStatus:
    """The progress of handing off this site's images.

    :ivar pending: image ID -> the event that the handoff waits for
    :ivar stuck: image ID -> why the handoff needs an operator
    :ivar waiting: number of pending images, of which only some are listed
    :ivar metadata_synced_to: a site that has all of this site's metadata
    :ivar scanned: all images have been examined at least once
    :ivar safe: the site can be switched off
    """

    images: int = 0
    done: int = 0
    bytes: int = 0
    bytes_done: int = 0
    bytes_per_second: int | None = None
    seconds_left: int | None = None
    pending: Mapping[str, str] = field(default_factory=dict)
    stuck: Mapping[str, str] = field(default_factory=dict)
    waiting: int = 0
    metadata_synced_to: str | None = None
    scanned: bool = False
    safe: bool = False
    blocked_reason: str | None = None
    error: str | None = None


# -- stores -----------------------------------------------------------------
@dataclass(frozen=True)
class ScrubStatus:
    """The current or the last verification of the whole chunk store."""

    read_bytes: int = 0
    damaged_chunks: int = 0
    started_at: str = ''
    finished: bool = False
    last_finished_at: str | None = None


@dataclass(frozen=True)
class StoreStatus:
    """The chunk store.

    The fields from ``chunks`` to ``at`` are counted by garbage collection, and
    are None until the first collection.

    :ivar limit_bytes: 0 if the store has no size limit
    :ivar free_bytes: space that is available for uploads
    :ivar reserve_bytes: space that only uploads may use
    :ivar logical_bytes: size of the images before deduplication
    :ivar unique_bytes: size after deduplication, before compression
    :ivar at: Unix time of the count, in seconds
    :ivar error: why garbage collection cannot run
    :ivar damaged: image ID -> description of the damage
    """

    used_bytes: int | None = None
    limit_bytes: int | None = None
    free_bytes: int | None = None
    reserve_bytes: int | None = None
    chunks: int | None = _optional()
    unique_bytes: int | None = _optional()
    stored_bytes: int | None = _optional()
    evictable_bytes: int | None = _optional()
    logical_bytes: int | None = _optional()
    images: int | None = _optional()
    at: int | None = _optional()
    error: str | None = None
    damaged: Mapping[str, str] = field(default_factory=dict)
    scrub: ScrubStatus | None = None


@dataclass(frozen=True)
class EvictionStatus:
    """The replicas that were evicted since the agent started.

    :ivar blocked: why the last eviction could not free enough space
    """

    replicas: int = 0
    bytes: int = 0
    blocked: str | None = None


@dataclass(frozen=True)
class TrashStatus:
    """The recently deleted images.

    :ivar stored_bytes: data that this site keeps for images in the trash
    :ivar mass_deletions: site -> number of images that it deleted in the last
        hour, if that number is unusually high
    """

    stored_bytes: int = 0
    mass_deletions: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class IPFSNodeStatus:
    """The last probe of an IPFS node.

    :ivar probed: Unix time of the probe, in seconds
    """

    reachable: bool
    error: str | None = None
    address: str | None = _optional()
    repository_bytes: int | None = _optional()
    repository_limit: int | None = _optional()
    peers: int | None = _optional()
    probed: int | None = _optional()


@dataclass(frozen=True)
class PinsStatus:
    """The image files that this site pins in IPFS.

    :ivar pinned: number of references from images to pinned files
    :ivar unpin_requested: pending requests to remove such a reference
    :ivar pinning: image ID -> error or state of its unfinished pin
    """

    store: str = ''
    pinned: int = 0
    unpin_requested: int = 0
    pinning: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class IPFSStatus:
    """This node's ``ipfs`` store. All fields are None if it has none.

    :ivar traffic: ``unmetered``, because bandwidth limits do not apply
    :ivar nodes: Glance store name -> its IPFS node
    """

    traffic: str | None = _optional()
    nodes: Mapping[str, IPFSNodeStatus] | None = _optional()
    pins: PinsStatus | None = _optional()


@dataclass(frozen=True)
class AgentStatus:
    """The status of a node's agent. Long lists are limited to 100 entries.

    :ivar health: ``ready``, ``degraded`` or ``failing``
    :ivar sites: names of all known sites, including retired ones
    :ivar leaving: the sites that are being drained
    :ivar trusted_sites: site -> a site that vouches for it
    :ivar untrusted_sites: the sites that have a record, but are neither
        trusted nor retired
    :ivar stale_reason: why this site rejects metadata writes
    :ivar write_errors: store -> why the last test write to it failed
    :ivar vector: this site's version vector
    :ivar unreadable: record name -> why the record cannot be read
    :ivar invalid_records: record name -> why other sites reject the record
    :ivar sql: SQL event name -> count (see ``core.sql_events``)
    :ivar pulls: pull state -> number of required images in that state
    :ivar pulls_failing: required images that have failed for 15 minutes
    :ivar pulling: image ID -> ``core.replicas.progress.as_fields``
    :ivar not_freed: image ID -> why a site-local store still has its data
    :ivar not_materialized: image ID -> why it is not in a site-local store
    """

    site: str
    node: str = ''
    release: str | None = None
    health: str = ''
    uptime_seconds: int = 0
    certificate: CertificateStatus | None = None
    nodes: Mapping[str, NodeStatus] = field(default_factory=dict)
    workers: Sequence[TaskStatus] = ()
    servers: Mapping[str, ServerStatus] = field(default_factory=dict)
    rejected_requests: Sequence[Rejections] = ()

    sites: Sequence[str] = ()
    retired: Sequence[str] = ()
    leaving: Sequence[str] = ()
    zones: Mapping[str, str] = field(default_factory=dict)
    roles: Mapping[str, str] = field(default_factory=dict)
    releases: Mapping[str, str] = field(default_factory=dict)
    trusted_sites: Mapping[str, str] = field(default_factory=dict)
    untrusted_sites: Sequence[str] = ()
    peers: Sequence[PeerStatus] = ()
    stalled_writes: StalledWrites = StalledWrites()

    incarnation: str = ''
    stale_reason: str | None = None
    metadata_free_bytes: int | None = None
    write_errors: Mapping[str, str] = field(default_factory=dict)
    vector: Mapping[str, int] = field(default_factory=dict)
    conflicts: int = 0
    unreadable: Mapping[str, str] = field(default_factory=dict)
    invalid_records: Mapping[str, str] = field(default_factory=dict)
    large_records: Sequence[str] = ()
    quarantined: Sequence[QuarantinedRecord] = ()
    tombstones: TombstoneStatus = TombstoneStatus()
    index: IndexStatus = IndexStatus()
    location_keys: LocationKeysStatus = LocationKeysStatus()
    sql: Mapping[str, int] = field(default_factory=dict)

    pulls: Mapping[str, int] = field(default_factory=dict)
    pulls_failing: int = 0
    prefetches_late: int = 0
    pulling: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    under_replicated: UnderReplicationStatus = UnderReplicationStatus()
    drain: DrainStatus | None = None
    transfers: TransfersStatus = TransfersStatus()
    reads: ReadsStatus = ReadsStatus()
    chunks_sent: int = 0
    chunks_received: int = 0
    chunks_passed_through: int = 0

    store: StoreStatus = StoreStatus()
    evicted: EvictionStatus = EvictionStatus()
    trash: TrashStatus = TrashStatus()
    not_freed: Mapping[str, str] = field(default_factory=dict)
    not_materialized: Mapping[str, str] = field(default_factory=dict)
    ipfs: IPFSStatus = IPFSStatus()

    @property
    def active_peers(self) -> list[PeerStatus]:
        """The peers that are not retired."""
        return [peer for peer in self.peers if not peer.retired]

    @property
    def member_zones(self) -> dict[str, str]:
        """Site name -> zone, for the sites that are not retired.

        The zone is '' for a site that has no zone, or no record yet.
        """
        return {
            site: self.zones.get(site, '')
            for site in self.sites
            if site not in self.retired
        }


def to_document(value: Any) -> Any:
    """Convert a status or a section to dictionaries, lists and scalars."""
    if value is None or isinstance(value, str | int | float):
        return value
    if dataclasses.is_dataclass(value):
        return {
            entry.name: to_document(item)
            for entry in dataclasses.fields(value)
            if (item := getattr(value, entry.name)) is not None
            or _OMIT_NONE not in entry.metadata
        }
    if isinstance(value, Mapping):
        return {key: to_document(item) for key, item in value.items()}
    return [to_document(item) for item in value]


def from_document(document: object, section: type[Section]) -> Section:
    """Decode a status or a section. Unknown keys are ignored.

    :param section: the type of the result, such as ``AgentStatus``
    :raises GeoError: a value has the wrong type
    """
    try:
        return msgspec.convert(document, section)
    except msgspec.ValidationError as error:
        raise errors.GeoError(
            f'cannot read the status of glance-geo-agent ({error}): restart '
            'the agent if it runs another release'
        ) from error
