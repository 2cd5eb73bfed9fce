# SPDX-License-Identifier: Apache-2.0
"""Answering other nodes: the peers' API, a WebOb application.

The caller's site comes from its certificate. Chunks are given only as parts
of an image that lives, whose record lists their manifest, and whose placement
allows the caller's site to hold it.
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
from glance_geo.core.images.replica_reports import shorten
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, stability_rounds, validation
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import Context, Record, Unreadable
from glance_geo.core.topology import Address, node_name
from glance_geo.replication.cluster import invitations, liveness, membership
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.placement import drain
from glance_geo.replication.replicas import leases, remote_progress, shards
from glance_geo.replication.rpc import clock_skew, framing, messages
from glance_geo.replication.rpc.chunk_handlers import ChunkHandlers
from glance_geo.replication.rpc.rejection_counters import Refusals
from glance_geo.replication.rpc.throttled_response import Giving
from glance_geo.replication.rpc.vector_cache import Told
from glance_geo.replication.sync import anti_entropy, home, merkle_ranges
from glance_geo.replication.sync.attestations import Attestations, Latest
from glance_geo.replication.sync.digest_cache import OwnDigests
from glance_geo.replication.transfer.seeding_logs import SeedingLogs

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

PEER_ENVIRON = 'glance_geo.peer_certificate'
# What a site may ask that was admitted again: to begin anew. What each may ask
# that has a certificate: its own record, from which it learns that it must.
_OF_BOOTSTRAP = ('/v1/records', '/v1/digest')
_STANDING = '/v1/standing'
BITS = framing.CHUNKS
# The longest request of each call.
BODY_MAXIMA = {
    '/v1/hint': 1024,
    '/v1/home': 4096,
    '/v1/keep': 4096,
    _STANDING: 1024,
    invitations.CALL: 1024,
    liveness.CALL: 64 * 1024,
    drain.CALL: framing.REQUEST_MAXIMUM,
    leases.CALL: 16 * 1024,
    shards.CALL: 64 * 1024,
    remote_progress.CALL: 1024,
    '/v1/digest': 4096,
    '/v1/ranges': 16 * 1024,
    BITS: 256 * 1024,
    framing.PARTS: 256 * 1024,
    '/v1/records': framing.REQUEST_MAXIMUM,
    '/v1/round': framing.REQUEST_MAXIMUM,
    '/v1/states': framing.REQUEST_MAXIMUM,
}


def sendable(
    found: Iterable[Record | Unreadable], than: dict[str, int]
) -> Iterator[bytes]:
    """Yield records as they are sent; word of those that are too long.

    :param than: what the other site has seen
    """
    for record in found:
        encoded = codec.encode(record)
        if len(encoded) <= framing.RECORD_MAXIMUM:
            yield encoded
            continue
        assert isinstance(record, Record)
        INCIDENTS.failed(
            f'Sending {record.key}',
            f'its {len(encoded)} bytes are too many',
            logging.ERROR,
        )
        for name, counter in record.seen.items():
            if counter > than.get(name, 0):
                yield codec.encode(
                    Unreadable(
                        record.key,
                        f'it has {len(encoded)} bytes',
                        (name, counter),
                    )
                )


Answer = Callable[[str, dict[str, Any]], dict[str, Any]]
"""Answers a call of a site, given its name and what it sent."""


def _nobody(caller: Certificate) -> dict[str, Any]:
    raise errors.PeerRefused('nobody is invited here')


class PeerServer:
    """The peers' API of one node.

    :param hinted: called with a site's name when it hints, and the writes that
        it has to tell; None: it does not say which
    :param asked: called with a site's name when it pulls records, what it has,
        and where it says that it is reached
    :param promise: promises (site, image, manifest) to keep a copy
    :param admission: says who may call
    :param joins: lets a site in that was invited, and returns what it
        gets
    :param answers: path -> what answers it, for calls of other parts
    :param digests: of this site's records; None: it is audited without
    :param attested: what sites have signed; None: no attestations are sent
    :param giving: says when chunks go out; None: at once
    :param ledgers: of what comes to this node; None: nothing does
    :ivar refusals: of calls that no site makes
    """

    def __init__(
        self,
        site: str,
        log: SiteRecords,
        store: LocalChunks,
        hinted: Callable[[str, Context | None], None],
        promise: Callable[[str, str, bytes], None],
        admission: Admission,
        asked: Callable[[str, Context, Address | None], None] = (
            lambda site, vector, address: None
        ),
        joins: Callable[[Certificate], dict[str, Any]] = _nobody,
        answers: Mapping[str, Answer] = MappingProxyType({}),
        digests: OwnDigests | None = None,
        attested: Attestations | None = None,
        giving: Giving | None = None,
        ledgers: SeedingLogs | None = None,
    ):
        self.refusals = Refusals('Calls')
        self._attested = attested or Attestations(site)
        self._site = site
        self._log = log
        self._store = store
        self._hinted = hinted
        self._asked = asked
        self._digests = digests
        self._bits = ChunkHandlers(
            site, log, store, ledgers or SeedingLogs(node_name(site))
        )
        self._told = Told()
        paced = giving.paced if giving else lambda call: call
        self._promise = promise
        self._admission = admission
        self._joins = joins
        self._calls: dict[
            str, Callable[[str, dict[str, Any]], webob.Response]
        ] = {
            '/v1/hint': self._hint,
            '/v1/records': self._records,
            BITS: paced(self._bits.named),
            framing.PARTS: paced(self._bits.serve_by_position),
            '/v1/home': self._home,
            '/v1/digest': self._digest,
            '/v1/ranges': self._ranges,
            '/v1/round': self._round,
            '/v1/states': self._states,
            '/v1/keep': self._keep,
            _STANDING: self._standing,
            **{
                path: functools.partial(self._answer, answer)
                for path, answer in answers.items()
            },
        }

    @property
    def chunks_sent(self) -> int:
        """How many chunks other nodes were given."""
        return self._bits.sent

    @webob.dec.wsgify
    def __call__(self, request: webob.Request) -> webob.Response:
        caller = None
        try:
            caller = certificates.from_peer_cert(
                request.environ.get(PEER_ENVIRON)
            )
            call = self._calls.get(request.path_info)
            if call is None and request.path_info != invitations.CALL:
                raise webob.exc.HTTPNotFound(f'no call {request.path_info}')
            if request.method != 'POST':
                raise webob.exc.HTTPMethodNotAllowed()
            if (
                request.content_length is None
                or request.content_length > framing.REQUEST_MAXIMUM
            ):
                raise webob.exc.HTTPRequestEntityTooLarge()
            document = framing.unpack(request.body)
            if not isinstance(document, dict):
                raise errors.PeerMisbehaved('body is no map')
            if call is None:
                return self._let_in(caller)
            certificates.check_member(caller)
            if request.path_info != _STANDING:
                self._admission.check(
                    caller,
                    document.get('bootstrap') in (True, framing.FETCH)
                    and request.path_info in _OF_BOOTSTRAP,
                )
            answer: webob.Response = call(
                node_name(caller.site, caller.node)
                if request.path_info == framing.PARTS
                else caller.site,
                document,
            )
            INCIDENTS.succeeded(f'Call {request.path_info}')
            answer.headers[clock_skew.HEADER] = clock_skew.format_date(
                time.time()
            )
            return answer
        except errors.PeerMisbehaved as error:
            if caller is not None:
                self.refusals.note(
                    caller.site, shorten(f'{request.path_info}: {error}')
                )
            answer = webob.exc.HTTPBadRequest(str(error))
        except errors.SiteRetired as error:
            answer = webob.exc.HTTPGone(str(error))
        except errors.VectorNotCached as error:
            answer = webob.exc.HTTPConflict(str(error))
        except (errors.PeerRefused, errors.PlacementForbidden) as error:
            answer = webob.exc.HTTPForbidden(str(error))
        except webob.exc.HTTPException as error:
            answer = error
        except errors.GeoError as error:
            INCIDENTS.failed(f'Call {request.path_info}', error)
            answer = webob.exc.HTTPServiceUnavailable(str(error))
        plain = webob.Response(
            status=answer.status, charset='utf-8', content_type='text/plain'
        )
        plain.text = f'{getattr(answer, "detail", "") or answer.status}\n'
        return plain

    def _let_in(self, caller: Certificate) -> webob.Response:
        try:
            return messages.packed(self._joins(caller))
        except errors.PeerRefused as error:
            # Somebody may have another one's token.
            self.refusals.note(
                caller.site, shorten(f'{invitations.CALL}: {error}')
            )
            raise

    def _answer(
        self, answer: Answer, peer: str, document: dict[str, Any]
    ) -> webob.Response:
        return messages.packed(answer(peer, document))

    def _digest(self, peer: str, document: dict[str, Any]) -> webob.Response:
        found = anti_entropy.answer(self._log, document)
        if document.get('latest'):
            name = found['incarnation']
            latest = Latest(name, found['vector'][name] or 0)
            found['attested'] = self._attested.own(latest)
        return messages.packed(found)

    def _ranges(self, peer: str, document: dict[str, Any]) -> webob.Response:
        return messages.packed(merkle_ranges.answer(self._digests, document))

    def _round(self, peer: str, document: dict[str, Any]) -> webob.Response:
        base = document.get('base')
        shared = {} if base is None else self._told.recall(base)
        theirs = document.get('round')
        found = self._log.join_round(
            None
            if theirs is None
            else stability_rounds.from_document(theirs, shared),
            peer,
        )
        return messages.packed(
            {
                'round': (
                    None
                    if found is None
                    else stability_rounds.to_document(found, shared)
                )
            }
        )

    def _states(self, peer: str, document: dict[str, Any]) -> webob.Response:
        keys = validation.parse_keys(
            document.get('keys'), messages.NAMES_MAXIMUM
        )
        return messages.streamed(sendable(self._log.states(keys), {}), b'')

    def _hint(self, peer: str, document: dict[str, Any]) -> webob.Response:
        news = document.get('news')
        self._hinted(
            peer, None if news is None else validation.parse_vector(news)
        )
        return webob.Response(status=204)

    def _records(self, peer: str, document: dict[str, Any]) -> webob.Response:
        vector, knows_differences = self._told.asked(document)
        self._asked(
            peer, vector, topology.parse_address(document.get('address'))
        )
        if document.get('bootstrap') in (True, framing.FETCH):
            self._help_to_begin(peer, document['bootstrap'] == framing.FETCH)
        page = self._page(peer, vector, document)
        self._told.remember(page.vector)
        shown: Iterable[bytes] = ()
        if document.get('attested') is True:
            shown = self._attested.frames(
                self._log.incarnation, page.vector, vector
            )
        return messages.streamed(
            itertools.chain(shown, sendable(page.records, vector)),
            lambda: framing.pack(
                page.delta_trailer(vector)
                if knows_differences
                else page.trailer()
            ),
        )

    def _page(
        self, peer: str, vector: Context, document: dict[str, Any]
    ) -> RecordPage:
        """Return what is newer here than a peer's vector."""
        mine = self._log.vector()
        # A replicating engine has brought the records already.
        if self._log.replicates:
            return RecordPage(mine)
        if vector != mine:
            self._log.detect_rollback(vector, peer)
        # Who is new here can't know what is long gone.
        marked = document.get(
            'marked', None if vector.keys() & mine.keys() else b''
        )
        return self._log.newer_page(
            vector,
            framing.PAGE,
            None if marked is None else validation.parse_position(marked),
        )

    def _help_to_begin(self, peer: str, fetches: bool) -> None:
        """Let a site begin anew from here.

        :param fetches: it still has what it had, and takes part again later
        :raises SiteBehind: what is here is an older copy itself
        """
        if self._log.stale_reason:
            raise errors.SiteStale(
                f'the metadata of site {self._site} is an older copy '
                f'({self._log.stale_reason}), and nobody begins anew from that: '
                f'use another site, or wait until it has synced in'
            )
        if not fetches:
            membership.reinstate(self._log, peer)

    def _keep(self, peer: str, document: dict[str, Any]) -> webob.Response:
        image = messages.text(document, 'image')
        manifest = messages.name(document, 'manifest')
        self._promise(peer, image, manifest)
        return messages.packed({})

    def _standing(self, peer: str, document: dict[str, Any]) -> webob.Response:
        record = self._log.get('site', peer)
        if record is None:
            raise webob.exc.HTTPNotFound(f'no site {peer} is known')
        return webob.Response(
            codec.encode(record),
            charset=None,
            content_type='application/octet-stream',
        )

    def _home(self, peer: str, document: dict[str, Any]) -> webob.Response:
        image = messages.text(document, 'image')
        record = home.hand_over(self._log, self._site, image, peer)
        return webob.Response(
            codec.encode(record),
            charset=None,
            content_type='application/octet-stream',
        )
