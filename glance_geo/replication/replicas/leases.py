# SPDX-License-Identifier: Apache-2.0
"""The lease protocol, which protects the last replicas of an image.

A lease is a node's confirmation that it has a replica, or its shard of one,
and is not evicting it. A node needs leases before it evicts data, and before
its site is switched off. Leases are not stored, because the grantor needs
leases of its own before it evicts the data. Three rules make this safe without
a coordinator and without synchronized clocks:

1. A node grants a lease only on data that is complete, was verified, and is
   allowed at its site.
2. From before its first lease request until the data is deleted, a node grants
   no lease on the replica that it evicts.
3. A draining site grants no leases.

Nodes that evict concurrently therefore cannot rely on each other. See
``doc/decisions/0027-leases.rst``.
"""

import collections
import contextlib
import dataclasses
import functools
import logging
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

import cachetools

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo, find_by_manifest
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership
from glance_geo.replication.rpc.messages import (
    LEASES,
    MAX_LEASES,
    LeaseRequest,
    LeaseResponse,
    LeaseResult,
    PeerRoute,
    ShardLayout,
)
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

WAIT_SECONDS = 3.0
"""How long a lease request waits for the verification of its replicas."""

# A lease is granted only on data that was verified within this period.
_VERIFIED_SECONDS = 600.0
# Maximum number of queued verifications, and of remembered results.
_MAX_VERIFICATIONS = 1000
# Number of nodes that are contacted concurrently.
_CONCURRENCY = 8
_MAX_REASON_LENGTH = 1024

ReplicaKey = tuple[str, bytes]
"""(image ID under which the data is stored, manifest hash)"""


# -- granting leases ----------------------------------------------------------
class _Subject(NamedTuple):
    """The data on which a lease is requested.

    :ivar names: the image IDs under which the replica may be stored
    :ivar shard: the chunks to keep; None for all
    """

    names: frozenset[str]
    manifest: bytes
    shard: Shard | None


@dataclasses.dataclass
class _Verification:
    """A background read of a replica that checks the hash of every chunk."""

    finished: threading.Event = dataclasses.field(
        default_factory=threading.Event
    )
    is_intact: bool = False


class LeaseManager:
    """Grants leases on this node's replicas. Thread-safe.

    Granting a lease and starting an eviction are mutually exclusive. Code that
    deletes the data of a live image must request its own leases, and delete
    the data, inside ``evicting``.
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        records: RecordReader,
        store: LocalChunks,
    ):
        self._clock = runtime.clock
        self._site = site
        self._records = records
        self._store = store
        self._lock = threading.Lock()
        # Counted, because an eviction that ends must not allow a lease on data
        # that an overlapping eviction is about to delete.
        self._evictions = collections.Counter[ReplicaKey]()
        self._trims: dict[ReplicaKey, Shard] = {}
        # One verification at a time leaves the disk to the reads of users.
        self._verifier = runtime.limit(1)
        self._verifying: dict[_Subject, _Verification] = {}
        self._verified = cachetools.TTLCache[_Subject, _Verification](
            _MAX_VERIFICATIONS, _VERIFIED_SECONDS, self._clock.monotonic
        )
        self._stopped = False

    def stop(self) -> None:
        """Skip the verifications that have not started yet."""
        self._stopped = True

    @contextlib.contextmanager
    def evicting(self, key: ReplicaKey) -> Iterator[None]:
        """Refuse all leases on a replica until the block ends."""
        with self._lock:
            self._evictions[key] += 1
        try:
            yield
        finally:
            with self._lock:
                self._evictions[key] -= 1
                if not self._evictions[key]:
                    del self._evictions[key]

    def schedule_trim(self, key: ReplicaKey, shard: Shard) -> None:
        """Let garbage collection reduce a replica to a shard.

        Call this inside ``evicting``. Leases on the replica remain refused
        until ``finish_trims``.
        """
        with self._lock:
            self._trims[key] = shard

    def scheduled_trims(self) -> dict[ReplicaKey, Shard]:
        """Return the shard to keep of each replica that must be trimmed."""
        with self._lock:
            return dict(self._trims)

    def finish_trims(self, trims: Mapping[ReplicaKey, Shard]) -> None:
        """Allow leases again on replicas that garbage collection has trimmed.

        :param trims: the result of ``scheduled_trims`` before the collection
        """
        with self._lock:
            for key, shard in trims.items():
                # A trim that was scheduled since waits for the next run.
                if self._trims.get(key) is shard:
                    del self._trims[key]

    def grant(self, request: LeaseRequest) -> LeaseResponse:
        """Verify the requested replicas, and grant or refuse a lease on each.

        Waits up to ``WAIT_SECONDS`` for the verification, which continues in
        the background afterwards. Idempotent.
        """
        if not self._is_draining():
            results = self._verify_and_grant(request)
            # A drain that began meanwhile may have passed over a replica that
            # was not complete yet.
            if not self._is_draining():
                return LeaseResponse(results)
        refusal = f'site {self._site} is draining and grants no leases'
        return LeaseResponse([refusal] * len(request.replicas))

    def _is_draining(self) -> bool:
        # Not cached, because another node may have started the drain.
        current = membership.read_current(self._records, [self._site])
        return membership.leaving(current.get(self._site))

    def _verify_and_grant(self, request: LeaseRequest) -> list[LeaseResult]:
        deadline = self._clock.monotonic() + WAIT_SECONDS
        shard = (
            None
            if request.shard is None
            else Shard(self._site, request.shard.sites, request.shard.replicas)
        )
        subjects = [
            _Subject(self._stored_names(image, manifest), manifest, shard)
            for image, manifest in request.replicas
        ]
        verifications = list(map(self._start_verification, subjects))
        for verification in verifications:
            self._clock.wait(
                verification.finished,
                max(0.0, deadline - self._clock.monotonic()),
            )
        results: list[LeaseResult] = []
        denials = {key: self._denial(*key) for key in request.replicas}
        # An eviction that starts after the checks must obtain its own leases.
        with self._lock:
            for (image, manifest), subject, verification in zip(
                request.replicas, subjects, verifications, strict=True
            ):
                stored_id = self._store.find_image_id(subject.names, manifest)
                if denial := denials[image, manifest]:
                    results.append(
                        f'site {self._site} may not store image {image}: '
                        f'{denial}'
                    )
                elif not verification.finished.is_set() or (
                    stored_id is not None
                    and self._store.is_exposed_to_gc(stored_id, manifest)
                ):
                    results.append(False)
                elif self._is_evicting(subject):
                    results.append(
                        f'site {self._site} is evicting its own replica of '
                        f'image {image}'
                    )
                elif (
                    stored_id is not None
                    and verification.is_intact
                    and self._is_complete(stored_id, subject)
                ):
                    results.append(True)
                else:
                    results.append(
                        f'site {self._site} has no complete '
                        f'{"shard" if shard else "replica"} of image {image}'
                    )
        if True in results:
            # A download does not flush the index rows of reused chunks.
            self._store.sync()
        return results

    def _find_image(self, image: str, manifest: bytes) -> ImageInfo | None:
        try:
            return find_by_manifest(self._records, image, manifest)
        except errors.UNREADABLE_RECORD:
            return None

    def _stored_names(self, image: str, manifest: bytes) -> frozenset[str]:
        """Return the image IDs under which an image's data may be stored."""
        image_info = self._find_image(image, manifest)
        # Data under the image's own ID can be leased without a record.
        return frozenset([image]) if image_info is None else image_info.names

    def _denial(self, image: str, manifest: bytes) -> str | None:
        """Return why placement forbids this site's replica, or None."""
        image_info = self._find_image(image, manifest)
        if image_info is None:
            return None
        return decisions.denial(self._records, image_info, self._site)

    def _is_evicting(self, subject: _Subject) -> bool:
        keys = [(name, subject.manifest) for name in subject.names]
        return any(
            key in self._evictions or key in self._trims for key in keys
        )

    def _is_complete(self, stored_id: str, subject: _Subject) -> bool:
        """Check the index, because chunks can be lost after verification."""
        names, manifest, shard = subject
        if shard is not None:
            counts = self._store.view(names, manifest).chunk_counts(shard.has)
        else:
            counts = (
                self._store.cached_count(stored_id, manifest)
                or self._store.view([stored_id], manifest).chunk_counts()
            )
        present, total, _ = counts
        return present == total > 0

    def _start_verification(self, subject: _Subject) -> _Verification:
        """Return a recent or running verification, or else a new one.

        The result never finishes if too many verifications are queued.
        """
        with self._lock:
            known = self._verifying.get(subject) or self._verified.get(subject)
            if known is not None:
                return known
            verification = _Verification()
            if len(self._verifying) >= _MAX_VERIFICATIONS:
                return verification
            self._verifying[subject] = verification
        self._verifier.spawn(
            'verify', functools.partial(self._verify, subject, verification)
        )
        return verification

    def _verify(self, subject: _Subject, verification: _Verification) -> None:
        if self._stopped:
            return
        try:
            verification.is_intact = self._is_intact(subject)
        except errors.GeoError as error:
            LOG.warning(
                'Image %s: cannot verify the local replica for a lease: %s',
                min(subject.names),
                error,
            )
        finally:
            with self._lock:
                self._verifying.pop(subject, None)
                # A replica that failed is verified again, as it may be
                # repaired or completed at any time.
                if verification.is_intact:
                    self._verified[subject] = verification
            verification.finished.set()

    def _is_intact(self, subject: _Subject) -> bool:
        names, manifest, shard = subject
        if self._store.find_image_id(names, manifest) is None:
            return False
        return self._store.view(names, manifest).verify(
            all_chunks if shard is None else shard.has
        )


# -- requesting leases --------------------------------------------------------
class Grantor(Protocol):
    """The RPC client of a node that can be asked for leases."""

    @property
    def site(self) -> str:
        """The name of the node's site."""

    @property
    def is_unresponsive(self) -> bool:
        """Whether a request would probably wait for a timeout."""

    def call(
        self,
        route: PeerRoute[LeaseRequest, LeaseResponse],
        request: LeaseRequest,
    ) -> LeaseResponse:
        """Send a request, and return the validated response."""


@dataclasses.dataclass(frozen=True)
class LeaseNeed:
    """The leases that are needed before a local replica can be evicted.

    :ivar minimum: number of different sites that must grant a lease
    :ivar shard_set: if set, the leases are on the shards of its sites
    :ivar untrusted: sites whose lease is not sufficient alone, because a
        stolen edge site can grant a lease on data that it lacks
    """

    image: str
    manifest: bytes
    minimum: int = 1
    shard_set: ReplicaSet | None = None
    untrusted: frozenset[str] = frozenset()

    @classmethod
    def for_shards(
        cls, image: str, manifest: bytes, shard_set: ReplicaSet, site: str
    ) -> 'LeaseNeed':
        """Return the need for a lease on every shard but that of ``site``."""
        return cls(
            image, manifest, len({*shard_set.sites} - {site}), shard_set
        )


class LeasePending(errors.ImageDataUnavailable):
    """A node is still verifying its replica, and may grant a lease soon."""


@dataclasses.dataclass
class LeaseOutcome:
    """The responses to the lease requests for one replica.

    :ivar grantors: the node that granted a lease, by site
    :ivar refusals: (site, reason) for each request that obtained no lease
    :ivar is_pending: a node is still verifying its replica
    """

    need: LeaseNeed
    grantors: dict[str, Grantor] = dataclasses.field(default_factory=dict)
    refusals: list[tuple[str, str]] = dataclasses.field(default_factory=list)
    is_pending: bool = False

    @property
    def is_sufficient(self) -> bool:
        """Whether enough sites have granted a lease."""
        return len(self.grantors) >= self._minimum

    @property
    def _minimum(self) -> int:
        if self.need.untrusted.isdisjoint(self.grantors):
            return self.need.minimum
        return max(2, self.need.minimum)

    def describe_failure(self, site: str) -> str:
        """Return why the leases are not sufficient.

        :param site: the requesting site
        """
        need = self.need
        if need.shard_set is not None:
            missing = min({*need.shard_set.sites} - {site, *self.grantors})
            reason = dict(self.refusals).get(
                missing, 'the site cannot be reached'
            )
            return (
                f'site {missing} did not grant a lease on its shard of image '
                f'{need.image}: {reason}'
            )
        summary = (
            f'{self._minimum} other sites must keep a replica, but only '
            f'{", ".join(sorted(self.grantors))} granted a lease'
            if self.grantors
            else 'no other site granted a lease to keep a replica'
        )
        reasons = '; '.join(reason for _, reason in self.refusals)
        return f'{summary}: {reasons or "no other site can grant one"}'


class LeaseClient:
    """Requests leases from other nodes, in batches. Keeps no state."""

    def __init__(self, runtime: Runtime, site: str):
        self._runtime = runtime
        self._site = site

    def acquire(
        self, need: LeaseNeed, candidates: Iterable[Grantor]
    ) -> list[str]:
        """Obtain the leases for one replica; return the granting sites.

        :param candidates: the nodes to ask, best first
        :raises ImageDataUnavailable: too few sites granted a lease; it is a
            ``LeasePending`` if the request is worth repeating soon
        """
        (outcome,) = self.acquire_all({need: candidates}, can_wait=False)
        if not outcome.is_sufficient:
            reason = outcome.describe_failure(self._site)
            if outcome.is_pending:
                raise LeasePending(reason)
            raise errors.ImageDataUnavailable(reason)
        return sorted(outcome.grantors)

    def acquire_all(
        self, candidates: Mapping[LeaseNeed, Iterable[Grantor]], can_wait: bool
    ) -> list[LeaseOutcome]:
        """Request leases until each need is met or has no candidates left.

        Each round asks one further node for each replica, and combines the
        replicas that go to the same node.

        :param candidates: the nodes to ask for each replica, best first
        :param can_wait: if a node is still verifying a complete replica, leave
            the need for a later call, so that no second node reads its replica
        :returns: the outcomes, in the order of ``candidates``
        """
        outcomes = {need: LeaseOutcome(need) for need in candidates}
        untried = {need: iter(nodes) for need, nodes in candidates.items()}
        while batches := self._next_round(untried, outcomes):
            responses = self._runtime.map(
                'leases',
                lambda batch: _request_leases(*batch),
                batches.items(),
                _CONCURRENCY,
            )
            for node, results in zip(batches, responses, strict=True):
                for need, result in results.items():
                    _record_result(outcomes[need], node, result)
                    if result is False and can_wait and not need.shard_set:
                        del untried[need]
        return list(outcomes.values())

    def _next_round(
        self,
        untried: Mapping[LeaseNeed, Iterator[Grantor]],
        outcomes: Mapping[LeaseNeed, LeaseOutcome],
    ) -> dict[Grantor, list[LeaseNeed]]:
        """Take the next useful candidate of each need that is not met."""
        batches = collections.defaultdict(list)
        for need, nodes in untried.items():
            if outcomes[need].is_sufficient:
                continue
            for node in nodes:
                if node.site not in outcomes[need].grantors and (
                    need.shard_set is None
                    or node.site in {*need.shard_set.sites} - {self._site}
                ):
                    batches[node].append(need)
                    break
        return batches


def _record_result(
    outcome: LeaseOutcome, node: Grantor, result: LeaseResult
) -> None:
    if result is True:
        outcome.grantors[node.site] = node
        return
    outcome.is_pending |= result is False
    reason = (
        f'site {node.site} is still verifying its replica'
        if result is False
        else result[:_MAX_REASON_LENGTH]
    )
    outcome.refusals.append((node.site, reason))


def _request_leases(
    node: Grantor, needs: Sequence[LeaseNeed]
) -> dict[LeaseNeed, LeaseResult]:
    """Request leases from one node; return a result for every need.

    No further request is sent after an error, or once the node is busy
    verifying. The remaining needs then have that result too.
    """
    results: dict[LeaseNeed, LeaseResult] = {}
    remainder: LeaseResult = False
    for layout, batch in _split_into_requests(needs):
        request = LeaseRequest(
            [(need.image, need.manifest) for need in batch], layout
        )
        try:
            response = _send(node, request)
        except errors.GeoError as error:
            remainder = str(error)
            break
        results.update(zip(batch, response.results, strict=True))
        if False in response.results:
            break
    return {need: results.get(need, remainder) for need in needs}


def _split_into_requests(
    needs: Iterable[LeaseNeed],
) -> Iterator[tuple[ShardLayout | None, list[LeaseNeed]]]:
    by_layout = collections.defaultdict(list)
    for need in needs:
        layout = (
            None
            if need.shard_set is None
            else ShardLayout(
                need.shard_set.sites, need.shard_set.chunk_replicas
            )
        )
        by_layout[layout].append(need)
    for layout, group in by_layout.items():
        for start in range(0, len(group), MAX_LEASES):
            yield layout, group[start : start + MAX_LEASES]


def _send(node: Grantor, request: LeaseRequest) -> LeaseResponse:
    response = node.call(LEASES, request)
    if len(response.results) != len(request.replicas):
        raise errors.PeerMisbehaved(
            f'site {node.site} sent {len(response.results)} results for '
            f'{len(request.replicas)} requested leases'
        )
    return response


class DrainLeases:
    """Remembers the leases of a draining site between passes over its images.

    A lease is requested again if its grantor no longer reports the data.
    """

    def __init__(self, client: LeaseClient, site: str):
        self._client = client
        self._site = site
        self._grantors: dict[LeaseNeed, tuple[NodeName, ...]] = {}

    def clear(self) -> None:
        """Discard the leases, which are valid only while the site drains."""
        # A new dictionary, so that a pass in progress cannot add its leases.
        self._grantors = {}

    def acquire(
        self,
        sources: Mapping[LeaseNeed, Collection[NodeName]],
        peers: Mapping[NodeName, Grantor],
    ) -> dict[str, str]:
        """Obtain the leases that the site does not have yet.

        :param sources: for each need, the nodes that report the data
        :param peers: the reachable nodes, best first
        :returns: image ID -> reason, for the images that still lack a lease
        """
        grantors = self._grantors
        candidates = {
            need: [peer for name, peer in peers.items() if name in nodes]
            for need, nodes in sources.items()
            if need not in grantors
            or not all(name in nodes for name in grantors[need])
        }
        names = {peer: name for name, peer in peers.items()}
        reasons = {}
        for outcome in self._client.acquire_all(candidates, can_wait=True):
            need = outcome.need
            if outcome.is_sufficient:
                grantors[need] = tuple(
                    names[peer] for peer in outcome.grantors.values()
                )
            elif candidates[need] or need.shard_set:
                reasons[need.image] = outcome.describe_failure(self._site)
            else:
                reasons[need.image] = (
                    f'node {", ".join(sorted(sources[need]))} has a replica, '
                    'but cannot be reached'
                )
        return reasons
