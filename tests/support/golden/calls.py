# SPDX-License-Identifier: Apache-2.0
"""Calls from rennes to the sample site, and the result of each.

The generator records the bytes of each call. The tests send the recorded
request to the current server, and the recorded response to the current client.
"""

from collections.abc import Callable
from typing import NamedTuple
from unittest import mock

from benchlib import inprocess
from cryptography import x509

from glance_geo.core import errors
from glance_geo.core.images import manifest as manifests
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records import codec, digest_tree, digests
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.replicas.model import decode_reports
from glance_geo.core.topology import Address
from glance_geo.core.transfer import blocks
from glance_geo.replication.pki import certificates
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import attestation, pull
from tests.support.agents.peers import EmptyDirectory
from tests.support.golden.samples import (
    CONTENT,
    IMAGE,
    KEYS,
    PURGED,
    QUEUED,
    load,
)

_HEAD = CONTENT[:65536]


class MemoryImage(NamedTuple):
    """An image as the base or the target of deltas."""

    data: bytes

    def read(self, offset, length):
        return self.data[offset : offset + length]

    def read_all(self, spans):
        return [self.read(span.offset, span.length) for span in spans]

    def block(self):
        """Return a block that has the whole image as its only chunk."""
        name = manifests.name_of(self.data)
        return blocks.Block(0, [name], [len(self.data)], [0])


def manifest_of(site, image=IMAGE):
    """Return the name of an image's manifest."""
    (name,) = read_image_info(site.records.get('image', image)).manifests
    return name


def _as_tls_reports(pem):
    uris = certificates.uris(x509.load_pem_x509_certificate(pem))
    return {
        **inprocess.certificate('any', 'any'),
        'subjectAltName': [('URI', uri) for uri in uris],
    }


class Link:
    """Connects a real client to a site's real server, without TLS."""

    def __init__(self, release, site):
        self.site, self._keys = site, release / KEYS
        self.record_keys = load(release / 'records.json').keys()
        self.manifest = manifest_of(site)
        # A copied database accepts writes only after this confirmation.
        site.records.rollbacks.force_writes()
        site.records.rollbacks.mark_caught_up()
        site.agent.sync_service.digests.prepare()

    def deliver(self, path, body):
        """Send a request to the server, and return its response."""
        pem = (self._keys / 'rennes/site.crt').read_bytes()
        return inprocess.deliver(
            self.site.agent.peer_server, _as_tls_reports(pem), path, body
        )

    def check(self, call, exchange):
        """Make a call through ``exchange(path, body)``; assert its result."""
        server = _as_tls_reports((self._keys / 'paris/site.crt').read_bytes())
        transport = inprocess.InProcessTransport(
            lambda path, body: (server, exchange(path, body))
        )
        client = PeerClient(
            'paris',
            Address('paris.example', 9293),
            transport,
            SystemClock(),
            EmptyDirectory(),
        )
        result = call.run(client, self)
        assert result == call.result, repr(result)[:500]


class Call(NamedTuple):
    """A function of a client and a ``Link``, and its expected result."""

    run: Callable
    result: object


CALLS = {}


def _returns(result):
    def register(run):
        CALLS[run.__name__] = Call(run, result)
        return run

    return register


def _values(encoded):
    return resolved_values(codec.decode(encoded))


@_returns(None)
def notify(client, link):
    return client.notify({'rennes.1-000000000000': 7})


@_returns(('golden', True, {'paris', 'rennes', 'brest', 'gone'}))
def records(client, link):
    paging, frames = pull.Paging(client, {}, attested=True), []
    # The first page ends within the deletion markers, and the second within
    # the records. Every request after the first has a base.
    for size in 1, 8, 1000:
        assert paging.more
        with mock.patch.object(framing, 'PAGE', size):
            frames += paging.page()
    assert not paging.more
    decoded = [
        codec.decode_frame(frame)
        for frame in frames
        if not frame.startswith(attestation.MARK)
    ]
    assert {record.key for record in decoded} == link.record_keys
    images = {
        record.id: record for record in decoded if record.kind == 'image'
    }
    return (
        resolved_values(images[IMAGE])['name'],
        images[PURGED].is_marker,
        {name.partition('.')[0] for name in paging.covered()},
    )


@_returns(errors.VectorNotCached)
def unknown_vector(client, link):
    try:
        return client.call(
            messages.ROUND, messages.RoundMessage(base=bytes(16))
        )
    except errors.GeoError as error:
        return type(error)


@_returns(['golden'])
def states(client, link):
    with client.states([f'image/{IMAGE}']) as frames:
        return [_values(frame)['name'] for frame in frames]


@_returns(True)
def attested_write(client, link):
    response = client.digest(messages.DigestRequest(latest=True))
    verified = attestation.Attestations('rennes', link.site.records, link.site)
    verified.take(response.attested)
    return [verified.of('paris')] == list(response.vector.items())


@_returns(3)
def record_count(client, link):
    return client.digest(messages.DigestRequest(index='kind/site')).count


@_returns(True)
def ranges(client, link):
    key = f'image/{IMAGE}'
    differing = client.ranges({'': bytes(128)})['']
    digest = digests.digest(link.site.records.get('image', IMAGE))
    return differing[digest_tree.key_hash(key)[0]][key] == digest


@_returns((9, 'rennes', {'paris', 'rennes'}))
def stability_round(client, link):
    joined = client.round(Round(9, 'rennes', entered=frozenset(['rennes'])))
    return joined.number, joined.starter, joined.entered


@_returns('rennes')
def widen_placement(client, link):
    changes = {'prop:geo_zones': {'value': 'west', 'removed': False}}
    request = messages.PlacementRequest(QUEUED, changes)
    return _values(client.widen_placement(request))['requested_by']


@_returns('rennes')
def claim_home(client, link):
    return _values(client.claim_home(QUEUED))['home']


@_returns('rennes/rennes')
def site_record(client, link):
    return _values(client.get_site_status())['site']['node']


@_returns(messages.Empty())
def leave(client, link):
    return client.call(messages.LEAVE, messages.LeaveRequest({}))


@_returns({})
def probe(client, link):
    return client.call(messages.PROBE, messages.ProbeRequest(['lyon'])).reached


@_returns(['paris/paris'])
def progress(client, link):
    response = client.call(messages.PROGRESS, messages.ProgressRequest(IMAGE))
    return [report.node for report in decode_reports(response.reports)]


@_returns([bool, str])
def leases(client, link):
    # The first result is false until a background check has ended.
    request = messages.LeaseRequest(
        [(IMAGE, link.manifest), (QUEUED, bytes(32))]
    )
    return list(map(type, client.call(messages.LEASES, request).results))


def _first_chunk(client, link, list_number):
    number = blocks.number_of(list_number, 0)
    request = messages.BlockRequest(
        IMAGE, link.manifest, number, messages.pack_mask(1)
    )
    return client.block(request).chunks[0]


@_returns((len(CONTENT), [65536, 65536, 6000]))
def manifest(client, link):
    root = _first_chunk(client, link, blocks.ROOT_LIST).unpack(link.manifest)
    parsed = manifests.parse_root(root)
    (ref,) = parsed.segments
    segment = _first_chunk(client, link, blocks.SEGMENT_LIST).unpack(ref.name)
    extents = manifests.parse_segment(ref, segment)
    return parsed.size, [extent.length for extent in extents]


@_returns((1, _HEAD))
def stored_chunks(client, link):
    chunk = _first_chunk(client, link, blocks.FIRST_CHUNK_LIST)
    return chunk.codec, chunk.unpack(manifests.name_of(_HEAD))
