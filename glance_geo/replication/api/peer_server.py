# SPDX-License-Identifier: Apache-2.0
"""The server side of the peer protocol, as a WebOb application.

The caller's site is taken from its certificate. A chunk is served only as part
of an image that is not deleted, whose record lists the requested manifest, and
whose placement policy allows the caller's site to store it.
"""

import functools
import itertools
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Any

import webob
import webob.dec
import webob.exc

from glance_geo import logs
from glance_geo.core import errors, topology
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, stability_rounds, validation
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import Context, Record, Unreadable
from glance_geo.core.topology import Address, node_name
from glance_geo.core.user_messages import shorten
from glance_geo.replication.api import messages
from glance_geo.replication.api.chunk_handlers import ChunkHandlers
from glance_geo.replication.api.throttled_response import ResponseThrottle
from glance_geo.replication.cluster import invitations, liveness, membership
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.placement import drain, home
from glance_geo.replication.replicas import leases, remote_progress
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.http_client import DATE_HEADER, format_date
from glance_geo.replication.rpc.limits import RejectionCounters
from glance_geo.replication.rpc.vector_cache import SentVectorCache
from glance_geo.replication.rpc.wsgi import PEER_ENVIRON
from glance_geo.replication.sync import anti_entropy, merkle_ranges
from glance_geo.replication.sync.attestations import Attestations, LatestWrite
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.transfer.seeding_logs import SeedingLogs

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# A readmitted site may use the bootstrap paths to reinitialize. Any site with
# a certificate may request its own record, which shows whether it must.
_BOOTSTRAP_PATHS = ('/v1/records', '/v1/digest')
_SITE_RECORD_PATH = '/v1/standing'
CHUNKS = framing.CHUNKS
# Maximum request body size in bytes, by path.
BODY_MAXIMA = {
    '/v1/hint': 1024,
    '/v1/home': 4096,
    _SITE_RECORD_PATH: 1024,
    invitations.CALL: 1024,
    liveness.CALL: 64 * 1024,
    drain.CALL: framing.REQUEST_MAXIMUM,
    leases.CALL: 80 * 1024,
    remote_progress.CALL: 1024,
    '/v1/digest': 4096,
    '/v1/ranges': 16 * 1024,
    CHUNKS: 256 * 1024,
    framing.PARTS: 256 * 1024,
    '/v1/records': framing.REQUEST_MAXIMUM,
    '/v1/round': framing.REQUEST_MAXIMUM,
    '/v1/states': framing.REQUEST_MAXIMUM,
}


def encode_for_peer(
    records: Iterable[Record | Unreadable], peer_vector: dict[str, int]
) -> Iterator[bytes]:
    """Serialize metadata records for replication to a peer.

    A record that is too large to send is logged and replaced by ``Unreadable``
    placeholders, one for each of its writes that the peer has not seen. They
    stop the peer from counting these writes as received.

    :param records: the records, or placeholders for those that cannot be read
        locally
    :param peer_vector: version vector of the writes that the peer already has
    """
    for record in records:
        encoded = codec.encode(record)
        if len(encoded) <= framing.RECORD_MAXIMUM:
            yield encoded
            continue
        assert isinstance(record, Record)
        INCIDENTS.failed(
            f'Sending {record.key}',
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


PeerHandler = Callable[[str, dict[str, Any]], dict[str, Any]]
"""A request handler: takes the caller's site and its message, and returns the
response.
"""


def _reject_join(caller: Certificate) -> dict[str, Any]:
    raise errors.PeerRefused(
        'the request to join was rejected: the contacted node has no open '
        'invitations'
    )


class PeerServer:
    """The WSGI application that authorizes and handles RPCs from other nodes.

    :param on_notification: called with the caller's site and its new writes
        (None if unspecified) for each change notification
    :param admission: decides which sites may call
    :param on_pull: called with the caller's site, version vector and
        advertised address when it pulls records
    :param joins: admits an invited site, and returns the response for it
    :param handlers: additional request handlers, by path
    :param digests: checksums of the local records; None disables Merkle range
        comparison
    :param attested: statements signed by sites; None sends no attestations
    :param throttle: applies bandwidth limits to chunk responses; None means
        unlimited
    :param seeding_logs: record which chunks were sent to which node
    :ivar rejections: counts malformed requests and rejected attempts to join
    """

    def __init__(
        self,
        site: str,
        records: SiteRecords,
        store: LocalChunks,
        on_notification: Callable[[str, Context | None], None],
        admission: Admission,
        on_pull: Callable[[str, Context, Address | None], None] = (
            lambda site, vector, address: None
        ),
        joins: Callable[[Certificate], dict[str, Any]] = _reject_join,
        handlers: Mapping[str, PeerHandler] = MappingProxyType({}),
        digests: DigestCache | None = None,
        attested: Attestations | None = None,
        throttle: ResponseThrottle | None = None,
        seeding_logs: SeedingLogs | None = None,
    ):
        self.rejections = RejectionCounters('Calls')
        self._attested = attested or Attestations(site)
        self._site = site
        self._records = records
        self._store = store
        self._on_notification = on_notification
        self._on_pull = on_pull
        self._digests = digests
        self._chunk_handlers = ChunkHandlers(
            site, records, store, seeding_logs or SeedingLogs(node_name(site))
        )
        self._sent_vectors = SentVectorCache()
        throttled = throttle.wrap if throttle else lambda call: call
        self._admission = admission
        self._joins = joins
        self._calls: dict[
            str, Callable[[str, dict[str, Any]], webob.Response]
        ] = {
            '/v1/hint': self._handle_notification,
            '/v1/records': self._serve_records,
            CHUNKS: throttled(self._chunk_handlers.serve_by_name),
            framing.PARTS: throttled(self._chunk_handlers.serve_by_position),
            '/v1/home': self._home,
            '/v1/digest': self._digest,
            '/v1/ranges': self._ranges,
            '/v1/round': self._round,
            '/v1/states': self._states,
            _SITE_RECORD_PATH: self._site_record,
            **{
                path: functools.partial(self._call_handler, handler)
                for path, handler in handlers.items()
            },
        }

    @property
    def chunks_sent(self) -> int:
        """The total number of chunks sent to other nodes."""
        return self._chunk_handlers.sent

    @webob.dec.wsgify
    def __call__(self, request: webob.Request) -> webob.Response:
        caller = None
        try:
            caller = certificates.from_peer_cert(
                request.environ.get(PEER_ENVIRON)
            )
            call = self._calls.get(request.path_info)
            if call is None and request.path_info != invitations.CALL:
                raise webob.exc.HTTPNotFound(
                    f'unknown request path {request.path_info}'
                )
            if request.method != 'POST':
                raise webob.exc.HTTPMethodNotAllowed()
            if (
                request.content_length is None
                or request.content_length > framing.REQUEST_MAXIMUM
            ):
                raise webob.exc.HTTPRequestEntityTooLarge()
            message = framing.unpack(request.body)
            if not isinstance(message, dict):
                raise errors.PeerMisbehaved(
                    'the request body is malformed: it is not a MessagePack '
                    'map'
                )
            if call is None:
                return self._admit_invited(caller)
            certificates.check_member(caller)
            if request.path_info != _SITE_RECORD_PATH:
                self._admission.check(
                    caller,
                    message.get('bootstrap') in (True, framing.FETCH)
                    and request.path_info in _BOOTSTRAP_PATHS,
                )
            response: webob.Response = call(
                node_name(caller.site, caller.node)
                if request.path_info == framing.PARTS
                else caller.site,
                message,
            )
            INCIDENTS.succeeded(f'Request {request.path_info}')
            response.headers[DATE_HEADER] = format_date(time.time())
            return response
        except errors.PeerMisbehaved as error:
            if caller is not None:
                self.rejections.note(
                    caller.site, shorten(f'{request.path_info}: {error}')
                )
            response = webob.exc.HTTPBadRequest(str(error))
        except errors.SiteRetired as error:
            response = webob.exc.HTTPGone(str(error))
        except errors.VectorNotCached as error:
            response = webob.exc.HTTPConflict(str(error))
        except (errors.PeerRefused, errors.PlacementForbidden) as error:
            response = webob.exc.HTTPForbidden(str(error))
        except webob.exc.HTTPException as error:
            response = error
        except errors.GeoError as error:
            INCIDENTS.failed(f'Request {request.path_info}', error)
            response = webob.exc.HTTPServiceUnavailable(str(error))
        plain = webob.Response(
            status=response.status, charset='utf-8', content_type='text/plain'
        )
        plain.text = f'{getattr(response, "detail", "") or response.status}\n'
        return plain

    def _admit_invited(self, caller: Certificate) -> webob.Response:
        try:
            return messages.packed(self._joins(caller))
        except errors.PeerRefused as error:
            # The caller may be using a stolen token.
            self.rejections.note(
                caller.site, shorten(f'{invitations.CALL}: {error}')
            )
            raise

    def _call_handler(
        self, handler: PeerHandler, peer: str, message: dict[str, Any]
    ) -> webob.Response:
        return messages.packed(handler(peer, message))

    def _digest(self, peer: str, message: dict[str, Any]) -> webob.Response:
        response = anti_entropy.answer(self._records, message)
        if message.get('latest'):
            name = response['incarnation']
            latest = LatestWrite(name, response['vector'][name] or 0)
            response['attested'] = self._attested.own(latest)
        return messages.packed(response)

    def _ranges(self, peer: str, message: dict[str, Any]) -> webob.Response:
        return messages.packed(merkle_ranges.answer(self._digests, message))

    def _round(self, peer: str, message: dict[str, Any]) -> webob.Response:
        base = message.get('base')
        shared = {} if base is None else self._sent_vectors.recall(base)
        peer_round = message.get('round')
        local_round = self._records.rounds.join_round(
            None
            if peer_round is None
            else stability_rounds.from_document(peer_round, shared),
            peer,
        )
        return messages.packed(
            {
                'round': (
                    None
                    if local_round is None
                    else stability_rounds.to_document(local_round, shared)
                )
            }
        )

    def _states(self, peer: str, message: dict[str, Any]) -> webob.Response:
        keys = validation.parse_keys(
            message.get('keys'), messages.NAMES_MAXIMUM
        )
        return messages.streamed(
            encode_for_peer(self._records.states(keys), {}), b''
        )

    def _handle_notification(
        self, peer: str, message: dict[str, Any]
    ) -> webob.Response:
        news = message.get('news')
        self._on_notification(
            peer, None if news is None else validation.parse_vector(news)
        )
        return webob.Response(status=204)

    def _serve_records(
        self, peer: str, message: dict[str, Any]
    ) -> webob.Response:
        vector, supports_deltas = self._sent_vectors.decode_request(message)
        self._on_pull(
            peer, vector, topology.parse_address(message.get('address'))
        )
        if message.get('bootstrap') in (True, framing.FETCH):
            self._allow_bootstrap(peer, message['bootstrap'] == framing.FETCH)
        page = self._page(peer, vector, message)
        self._sent_vectors.remember(page.vector)
        attestations: Iterable[bytes] = ()
        if message.get('attested') is True:
            attestations = self._attested.frames(
                self._records.replication.incarnation, page.vector, vector
            )
        return messages.streamed(
            itertools.chain(
                attestations, encode_for_peer(page.records, vector)
            ),
            lambda: framing.pack(
                page.delta_trailer(vector)
                if supports_deltas
                else page.trailer()
            ),
        )

    def _page(
        self, peer: str, vector: Context, message: dict[str, Any]
    ) -> RecordPage:
        """Return one page of the local records that are newer than a peer's
        vector.
        """
        local_vector = self._records.replication.vector()
        # The metadata backend replicates the records itself.
        if self._records.replicates:
            return RecordPage(local_vector)
        if vector != local_vector:
            self._records.rollbacks.detect_rollback(vector, peer)
        # A new site also needs the deletion markers of records deleted long
        # ago.
        marked = message.get(
            'marked', None if vector.keys() & local_vector.keys() else b''
        )
        return self._records.replication.newer_page(
            vector,
            framing.PAGE,
            None if marked is None else validation.parse_position(marked),
        )

    def _allow_bootstrap(self, peer: str, fetch_only: bool) -> None:
        """Allow a site to reinitialize from this site's records.

        :param fetch_only: the site still has its old records, and rejoins
            later
        :raises SiteStale: this site's own metadata is stale
        """
        if self._records.replication.stale_reason:
            raise errors.SiteStale(
                f'the metadata of site {self._site} is an older copy '
                f'({self._records.replication.stale_reason}), '
                'so no site can be '
                'reinitialized from it: use another site, or wait until '
                'this one has caught up'
            )
        if not fetch_only:
            membership.reinstate(self._records, peer)

    def _site_record(
        self, peer: str, message: dict[str, Any]
    ) -> webob.Response:
        record = self._records.get('site', peer)
        if record is None:
            raise webob.exc.HTTPNotFound(
                f'site {peer} is not known to this site'
            )
        return webob.Response(
            codec.encode(record),
            charset=None,
            content_type='application/octet-stream',
        )

    def _home(self, peer: str, message: dict[str, Any]) -> webob.Response:
        image = messages.text(message, 'image')
        record = home.hand_over(self._records, self._site, image, peer)
        return webob.Response(
            codec.encode(record),
            charset=None,
            content_type='application/octet-stream',
        )
