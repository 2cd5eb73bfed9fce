# SPDX-License-Identifier: Apache-2.0
"""The replica report, in which a node publishes how much of an image it
stores.

Every change to a report is replicated to every site, so updates are throttled.
Completion and removal of a replica are reported immediately, and the progress
of a transfer is reported in steps.

Only this module knows the keys under which a report is stored. They are
validated by ``core.records.fields``.
"""

import dataclasses
import math
from collections.abc import Iterable, Mapping
from enum import Enum, StrEnum
from typing import Any, Protocol, Self, TypeVar

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.placement import policy
from glance_geo.core.records import fields, replica_index
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import NodeName
from glance_geo.core.transfer.stats import TransferStats

KIND = 'holding'
"""The kind of the records that contain replica reports."""
FIELD = 'holding'
"""The record field that contains a replica report."""

# A running transfer is reported each time that another 1 % of the chunks has
# arrived.
_STEPS = 100


class ReplicaState(StrEnum):
    """The replication state of an image at a site."""

    COMPLETE = 'complete'
    SHARD = 'shard'
    """The site has its entire shard of an image that is spread over several
    sites.
    """
    PULLING = 'pulling'
    """The image is required at the site and is being downloaded."""
    WAITING = 'waiting'
    """The image is required at the site and is queued for download."""
    PAUSED = 'paused'
    """The image is required at the site, but an operator has paused its
    download.
    """
    FAILED = 'failed'
    """The image is required at the site, but its download failed and will be
    retried.
    """
    DOES_NOT_FIT = 'does not fit'
    """The image is required at the site, and will be downloaded when there is
    enough free space.
    """
    PARTIAL = 'partial'
    """Parts of the image were cached by reads at the site, and the rest is not
    required.
    """
    NONE = 'none'


PULL_STATES = (
    ReplicaState.PULLING,
    ReplicaState.WAITING,
    ReplicaState.PAUSED,
    ReplicaState.FAILED,
    ReplicaState.DOES_NOT_FIT,
)
"""The states of an image that a site requires but does not have yet."""

STUCK_STATES = (ReplicaState.FAILED, ReplicaState.DOES_NOT_FIT)
"""The states of a download that cannot finish until a fault ends."""

# Attribute name -> key in the stored document.
_PULL_KEYS = {
    'since': 'since',
    'error': 'error',
    'fill': 'fill',
    'next_attempt': 'next',
    'retry_seconds': 'pause',
}
_REPLICA_KEYS = {
    'image': 'image',
    'site': 'site',
    'node': 'node',
    'manifest': 'manifest',
    'present_chunks': 'here',
    'total_chunks': 'total',
    'stored_bytes': 'stored',
    'source': 'source',
    'shard_layout': 'kept',
    'present_bytes': 'data',
    'store': 'store',
    'cid': 'cid',
}
_KNOWN_PULL_KEYS = frozenset((*_PULL_KEYS.values(), 'state'))
_KNOWN_REPLICA_KEYS = frozenset((*_REPLICA_KEYS.values(), 'pull', 'movement'))


@dataclasses.dataclass(frozen=True, slots=True)
class PullStatus:
    """The state of an unfinished download.

    Times are in microseconds since the Unix epoch.

    :ivar state: one of ``PULL_STATES``
    :ivar since: time at which the state began
    :ivar error: short reason for the last failure
    :ivar next_attempt: time of the next retry
    :ivar retry_seconds: current backoff between retries
    :ivar fill: the ``geo_fill`` mode, if the download completes a partially
        read image that placement does not require
    :ivar unknown: entries that a newer release wrote
    """

    state: ReplicaState
    since: int | None = None
    error: str | None = None
    next_attempt: int | None = None
    retry_seconds: int | None = None
    fill: str | None = None
    unknown: Mapping[str, Any] = dataclasses.field(default_factory=dict)

    @classmethod
    def _from_document(cls, document: Mapping[str, Any]) -> Self:
        name = document.get('state')
        return cls(
            # A newer release may report a state that this one does not know.
            ReplicaState(name)
            if name is not None and name in PULL_STATES
            else ReplicaState.WAITING,
            unknown=_unknown_entries(document, _KNOWN_PULL_KEYS),
            **_decode(document, _PULL_KEYS),
        )

    def _to_document(self) -> dict[str, Any]:
        return {
            'state': str(self.state),
            **_encode(self, _PULL_KEYS),
            **self.unknown,
        }


@dataclasses.dataclass(frozen=True, slots=True)
class Replica:
    """A node's report of how much of an image it stores.

    :ivar image: the image's ID
    :ivar manifest: the manifest's hash in hexadecimal; empty for an IPFS file
    :ivar total_chunks: number of chunks in the image; 0 while it is unknown,
        and after the replica was removed
    :ivar stored_bytes: size of the present chunks on disk
    :ivar source: the source from which data was last received
    :ivar present_bytes: bytes of the image that an incomplete replica has
    :ivar pull: the unfinished download, if there is one
    :ivar shard_layout: set if the site has its entire shard of a spread image;
        identifies the replica set (see ``core.placement.shards``)
    :ivar cid: the content ID of an IPFS file
    :ivar store: the name of the Glance store of an IPFS file
    :ivar is_compacted: the report was derived from a replica index page
        (``core.records.replica_index``), which has no chunk counts, so both
        counts are 1. Never stored.
    :ivar stats: transfer statistics, in a live report from an agent
    :ivar unknown: entries that a newer release wrote
    """

    image: str
    site: str
    node: NodeName
    manifest: str
    present_chunks: int = 0
    total_chunks: int = 0
    stored_bytes: int = 0
    source: str | None = None
    present_bytes: int | None = None
    pull: PullStatus | None = None
    shard_layout: str | None = None
    cid: str | None = None
    store: str | None = None
    is_compacted: bool = False
    stats: TransferStats | None = None
    unknown: Mapping[str, Any] = dataclasses.field(default_factory=dict)

    @classmethod
    def from_record(cls, record: Record | None) -> Self | None:
        """Decode the report in a record of kind ``KIND``.

        :returns: None if the record contains no report or a malformed one
        """
        if record is None:
            return None
        return cls.from_document(resolved_values(record).get(FIELD))

    @classmethod
    def from_document(cls, document: Any) -> Self | None:
        """Validate and decode a report from a record field or from a peer.

        :returns: None if the document is None or malformed
        """
        if document is None or not fields.is_value(KIND, FIELD, document):
            return None
        pull = document.get('pull')
        return cls(
            pull=PullStatus._from_document(pull) if pull else None,
            stats=TransferStats.from_wire(document.get('movement')),
            unknown=_unknown_entries(document, _KNOWN_REPLICA_KEYS),
            **_decode(document, _REPLICA_KEYS),
        )

    def to_document(self) -> dict[str, Any]:
        """Encode the report as the value of a record field or for a peer."""
        document = _encode(self, _REPLICA_KEYS)
        if self.pull is not None:
            document['pull'] = self.pull._to_document()
        if self.stats is not None:
            document['movement'] = self.stats._asdict()
        return {**document, **self.unknown}

    @property
    def is_complete(self) -> bool:
        """Whether the node has every chunk of the image."""
        return 0 < self.total_chunks == self.present_chunks

    @property
    def is_healthy(self) -> bool:
        """Whether the node has the whole image or its site's whole shard."""
        return self.is_complete or bool(self.shard_layout)

    @property
    def is_empty(self) -> bool:
        """Whether the node neither stores nor is to download the image."""
        return not (self.present_chunks or self.total_chunks or self.pull)

    @property
    def is_finished(self) -> bool:
        """Whether the replica is complete or absent, with no download."""
        return not self.pull and self.present_chunks == self.total_chunks

    @property
    def pull_state(self) -> ReplicaState | None:
        """The state of the unfinished download, or None if there is none."""
        return None if self.pull is None else self.pull.state

    @property
    def is_stuck(self) -> bool:
        """Whether the download has failed or does not fit."""
        return self.pull_state in STUCK_STATES

    @property
    def fill_mode(self) -> str | None:
        """The ``geo_fill`` mode in which the node downloads the rest of a
        partially read image, or None if there is no such download.
        """
        mode = None if self.pull is None else self.pull.fill
        return mode if mode in policy.FILLS else None

    @property
    def state(self) -> ReplicaState:
        """The state as the node reported it, regardless of placement."""
        if self.is_complete:
            return ReplicaState.COMPLETE
        if self.shard_layout:
            return ReplicaState.SHARD
        return self.pull_state or (
            ReplicaState.PARTIAL if self.present_chunks else ReplicaState.NONE
        )

    @property
    def data_id(self) -> str:
        """The string that identifies the data in a replica index page."""
        return replica_index.data_id(self.manifest, self.cid, self.store)

    def describes(self, image_info: ImageInfo) -> bool:
        """Return True if the report is about an image's current data.

        The report must name the image, and the manifest or IPFS file of one of
        the image's current locations.
        """
        return self.image == image_info.image and (
            self.store_in(image_info) is not None
        )

    def store_in(self, image_info: ImageInfo) -> str | None:
        """Return the name of the Glance store of the image's location that
        has the reported data, or None if there is no such location.
        """
        for file in image_info.files:
            if (self.cid, self.store) == (file.cid, file.store):
                return file.store
        for location in image_info.locations:
            if self.manifest == location.manifest.hex():
                return location.store
        return None

    def as_removed(self) -> Self:
        """Return the report that announces the removal of this replica."""
        return dataclasses.replace(
            self,
            present_chunks=0,
            total_chunks=0,
            stored_bytes=0,
            present_bytes=None,
            pull=None,
            shard_layout=None,
            is_compacted=False,
        )


class HasReport(Protocol):
    """An object that describes a node's replica of an image."""

    @property
    def report(self) -> Replica | None:
        """The node's report, or None if the node has reported nothing."""


Candidate = TypeVar('Candidate', bound=HasReport)


def representative(candidates: Iterable[Candidate]) -> Candidate:
    """Choose the replica whose state counts as the state of its whole site.

    One usable replica is enough for a site. A complete replica therefore comes
    first, followed by a complete shard, a running download, and the replica
    that has the largest part of the image. A node without a report comes last,
    so that it cannot hide the failure that another node reports.

    :param candidates: one image's replicas at one site; must not be empty
    """
    return min(candidates, key=lambda candidate: _rank(candidate.report))


def _rank(report: Replica | None) -> tuple[object, ...]:
    if report is None:
        return (True,)
    return (
        False,
        not report.is_complete,
        not report.is_healthy,
        report.pull_state is not ReplicaState.PULLING,
        -report.present_chunks / (report.total_chunks or math.inf),
        # A download that can still succeed determines the site's state.
        report.is_stuck,
        report.pull is None,
        report.node,
    )


def decode_reports(documents: Iterable[object]) -> list[Replica]:
    """Decode the reports in an agent's response, omitting malformed ones."""
    return list(filter(None, map(Replica.from_document, documents)))


def _decode(
    document: Mapping[str, Any], keys: Mapping[str, str]
) -> dict[str, Any]:
    return {attribute: document.get(key) for attribute, key in keys.items()}


def _encode(instance: object, keys: Mapping[str, str]) -> dict[str, Any]:
    return {
        key: value
        for attribute, key in keys.items()
        if (value := getattr(instance, attribute)) is not None
    }


def _unknown_entries(
    document: Mapping[str, Any], known: frozenset[str]
) -> dict[str, Any]:
    return {key: value for key, value in document.items() if key not in known}


class ReportUrgency(Enum):
    """How urgently a node must publish a change in a replica's status."""

    NOTHING = 0
    PROGRESS = 1
    STATE_CHANGE = 2
    IMMEDIATE = 3


def change_urgency(previous: Replica | None, report: Replica) -> ReportUrgency:
    """Decide how urgently to tell other sites that a replica has changed.

    :param previous: the report that was last published, or None
    :param report: the node's current report
    """
    previous = report.as_removed() if previous is None else previous
    if previous == report or previous.is_empty and report.is_empty:
        return ReportUrgency.NOTHING
    if (
        previous.is_complete
        or report.is_complete
        or _identity(previous) != _identity(report)
        or previous.present_chunks > report.present_chunks
    ):
        return ReportUrgency.IMMEDIATE
    if _has_state_changed(previous.pull, report.pull):
        return ReportUrgency.STATE_CHANGE
    return (
        ReportUrgency.PROGRESS
        if _has_progressed(previous, report)
        else ReportUrgency.NOTHING
    )


def _identity(report: Replica) -> tuple[str | None, ...]:
    return (
        report.manifest,
        report.cid,
        report.store,
        report.site,
        report.node,
        report.shard_layout,
    )


def _has_progressed(previous: Replica, report: Replica) -> bool:
    if previous.total_chunks != report.total_chunks:
        return True
    added = report.present_chunks - previous.present_chunks
    return added > 0 and added * _STEPS >= report.total_chunks


def _has_state_changed(
    previous: PullStatus | None, pull: PullStatus | None
) -> bool:
    """Return True if a download's state or error has changed, or its backoff
    has doubled. Individual retries are not reported.
    """
    if previous is None or pull is None:
        return previous is not pull
    if (previous.state, previous.error) != (pull.state, pull.error):
        return True
    return (pull.retry_seconds or 0) >= max(
        1, 2 * (previous.retry_seconds or 0)
    )
