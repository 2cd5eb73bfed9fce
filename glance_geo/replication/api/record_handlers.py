# SPDX-License-Identifier: Apache-2.0
"""Handles requests from other nodes for metadata records."""

import itertools
import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

import msgspec
import webob
import webob.dec
import webob.exc
from msgspec import UNSET

from glance_geo import logs
from glance_geo.core import errors, topology
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, stability_rounds, validation
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import Context, Record, Unreadable
from glance_geo.core.topology import Address
from glance_geo.core.user_messages import describe_record
from glance_geo.replication.api.work_timer import WorkTimer
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.placement import home
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.messages import (
    DigestRequest,
    DigestResponse,
    Empty,
    FrameStream,
    ImageRequest,
    Notification,
    PeerEndpoint,
    PlacementRequest,
    RangesRequest,
    RangesResponse,
    RecordsRequest,
    RoundMessage,
    StatesRequest,
)
from glance_geo.replication.rpc.vector_cache import SentVectorCache
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.attestation import Attestations, LatestWrite
from glance_geo.replication.sync.digest_cache import DigestCache

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# A busy node can take longer than peer_timeout to read and sign a page of
# records, so the finished part is sent after this much work.
_FLUSH_SECONDS = 1.0


def encode_for_peer(
    records: Iterable[Record | Unreadable],
    peer_vector: dict[str, int],
    sign: Callable[[Record], Record],
) -> Iterator[bytes]:
    """Sign and serialize metadata records for replication to a peer.

    A record that is too large to send is logged and replaced by ``Unreadable``
    placeholders, one for each of its writes that the peer has not seen. They
    stop the peer from counting these writes as received.

    :param records: the records, or placeholders for those that cannot be read
        locally
    :param peer_vector: version vector of the writes that the peer already has
    """
    for record in records:
        encoded = codec.encode(
            sign(record) if isinstance(record, Record) else record
        )
        if len(encoded) <= framing.RECORD_MAXIMUM:
            yield encoded
            continue
        assert isinstance(record, Record)
        INCIDENTS.failed(
            f'Sending {describe_record(record.key)}',
            f'the record is too large to replicate ({len(encoded)} bytes)',
            logging.ERROR,
        )
        for name, counter in record.seen.items():
            if counter > peer_vector.get(name, 0):
                yield codec.encode(
                    Unreadable(
                        record.key,
                        f'the record is too large ({len(encoded)} bytes)',
                        (name, counter),
                    )
                )


class SyncListener(Protocol):
    """Learns the state of other sites from their requests."""

    def on_notification(self, site: str, news: Context | None) -> None:
        """Handle a change notification.

        :param news: version vector of the new writes, if the site sent one
        """

    def on_pull(
        self, site: str, vector: Context, address: Address | None
    ) -> None:
        """Note the version vector and the advertised address of a site that
        pulls records.
        """


class RecordHandlers:
    """Serves the records of this site, for gossip and anti-entropy.

    :param digests: checksums of the local records
    :param attested: the sites' signed statements of their latest writes
    """

    def __init__(
        self,
        clock: Clock,
        site: str,
        records: SiteRecords,
        digests: DigestCache,
        attested: Attestations,
        listener: SyncListener,
    ):
        self._clock = clock
        self._site = site
        self._records = records
        self._digests = digests
        self._attested = attested
        self._listener = listener
        self._sent_vectors = SentVectorCache()

    def endpoints(self) -> list[PeerEndpoint]:
        """Return the rows for the server's route table."""
        return [
            messages.NOTIFY.bind(self._notify),
            messages.RECORDS.bind(self._serve_records),
            messages.STATES.bind(self._states),
            messages.DIGEST.bind(self._digest),
            messages.RANGES.bind(self._ranges),
            messages.ROUND.bind(self._round),
            messages.CLAIM_HOME.bind(self._hand_over_home),
            messages.WIDEN_PLACEMENT.bind(self._widen_placement),
            messages.SITE_RECORD.bind(self._site_record),
        ]

    def _notify(self, caller: Certificate, request: Notification) -> None:
        news = request.news
        self._listener.on_notification(
            caller.site,
            None if news is None else validation.parse_vector(news),
        )

    def _serve_records(
        self, caller: Certificate, request: RecordsRequest
    ) -> FrameStream:
        vector = self._sent_vectors.decode_request(request)
        self._listener.on_pull(
            caller.site, vector, topology.parse_address(request.address)
        )
        if request.bootstrap:
            self._allow_bootstrap(caller, request.bootstrap == framing.FETCH)
        page = self._page(caller.site, vector, request)
        self._sent_vectors.remember(page.vector)
        attestations: Iterable[bytes] = ()
        if request.attested:
            attestations = self._attested.frames(
                self._records.replication.incarnation, page.vector, vector
            )
        return self._stream(
            itertools.chain(
                attestations,
                encode_for_peer(page.records, vector, self._records.sign),
            ),
            lambda: framing.pack(page.trailer(vector)),
        )

    def _stream(
        self, frames: Iterable[bytes], last: bytes | Callable[[], bytes]
    ) -> FrameStream:
        timer = WorkTimer(self._clock, _FLUSH_SECONDS)
        pieces = framing.frames(frames, last, is_flush_due=timer.is_flush_due)
        return FrameStream(timer.measure(pieces))

    def _page(
        self, peer: str, vector: Context, request: RecordsRequest
    ) -> RecordPage:
        """Return one page of the local records that are newer than a peer's
        vector.
        """
        # The metadata backend replicates the records itself.
        if self._records.replicates:
            return RecordPage({})
        local_vector = self._records.replication.vector()
        if vector != local_vector:
            self._records.rollbacks.detect_rollback(vector, peer)
        # A new site also needs the deletion markers of records deleted long
        # ago.
        marked = request.marked
        if marked is UNSET:
            marked = None if vector.keys() & local_vector.keys() else b''
        return self._records.replication.newer_page(
            vector, framing.PAGE, marked
        )

    def _allow_bootstrap(self, peer: Certificate, fetch_only: bool) -> None:
        """Allow a site to reinitialize from this site's records.

        :param fetch_only: the site still has its old records, and rejoins
            later
        :raises SiteStale: this site's own metadata is stale, and no operator
            has accepted it with "site resume"
        :raises PeerRefused: the caller is retired, and this is an edge site
        """
        replication = self._records.replication
        if replication.stale_reason and not replication.is_resumed:
            raise errors.SiteStale(
                f'the metadata of site {self._site} is outdated '
                f'({replication.stale_reason}), so no site can be '
                'reinitialized from it: use another site, or wait until '
                'this one has caught up. If no other site has metadata, run '
                f'"glance-geo site resume" at site {self._site}'
            )
        # Refuse the download too, before the caller deletes its metadata.
        if membership.retired(self._records.get('site', peer.site)):
            membership.require_core(
                self._records, f'reinstate the retired site {peer.site}'
            )
        if not fetch_only:
            membership.reinstate(self._records, peer.site, peer.role)

    def _states(
        self, caller: Certificate, request: StatesRequest
    ) -> FrameStream:
        keys = validation.parse_keys(request.keys, messages.MAX_KEYS)
        return self._stream(
            encode_for_peer(
                self._records.states(keys), {}, self._records.sign
            ),
            b'',
        )

    def _digest(
        self, caller: Certificate, request: DigestRequest
    ) -> DigestResponse:
        response = anti_entropy.answer(self._records, request)
        if not request.latest or request.index is not UNSET:
            return response
        name = response.incarnation
        latest = LatestWrite(name, response.vector[name] or 0)
        return msgspec.structs.replace(
            response, attested=self._attested.own(latest)
        )

    def _ranges(
        self, caller: Certificate, request: RangesRequest
    ) -> RangesResponse:
        return anti_entropy.answer_ranges(self._digests, request)

    def _round(
        self, caller: Certificate, request: RoundMessage
    ) -> RoundMessage:
        base = request.base
        shared = {} if base is None else self._sent_vectors.recall(base)
        local_round = self._records.rounds.join_round(
            None
            if request.round is None
            else stability_rounds.from_document(request.round, shared),
            caller.site,
        )
        return RoundMessage(
            None
            if local_round is None
            else stability_rounds.to_document(local_round, shared)
        )

    def _hand_over_home(
        self, caller: Certificate, request: ImageRequest
    ) -> bytes:
        record = home.hand_over(
            self._records, self._site, request.image, caller.site, caller.role
        )
        return codec.encode(self._records.sign(record))

    def _widen_placement(
        self, caller: Certificate, request: PlacementRequest
    ) -> bytes:
        record = home.widen(self._records, self._site, request, caller.site)
        return codec.encode(self._records.sign(record))

    def _site_record(self, caller: Certificate, request: Empty) -> bytes:
        record = self._records.get('site', caller.site)
        if record is None:
            raise webob.exc.HTTPNotFound(
                f'site {caller.site} is not known to this site'
            )
        return codec.encode(self._records.sign(record))
