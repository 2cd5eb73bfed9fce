# SPDX-License-Identifier: Apache-2.0
"""A Byzantine member site: it has a valid certificate and can forge any
response.
"""

import msgpack

from glance_geo.core import errors
from glance_geo.core.records import codec, validation
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import (
    Creation,
    Record,
    Sibling,
    SignedVersion,
)
from glance_geo.core.user_messages import describe_record
from glance_geo.replication.rpc import framing
from tests.support.attacks import mutations, ordinary

# Long enough for one periodic pull from each peer.
PULL_SECONDS = 11
_FRAMES = {
    'nothing': b'',
    'bytes': b'\1x',
    'no word': b'\0x',
    'zeros': bytes(1 << 20),
}


def is_stream(body):
    """Return whether a response is a compressed stream of frames."""
    return body[:4] == b'\x28\xb5\x2f\xfd'


def frames_in(body):
    """Return the data frames and the final frame of a response."""
    reader = framing.FrameReader([body], framing.RECORD_MAXIMUM)
    return list(reader), reader.last


def incarnation(node):
    return node.records.replication.incarnation


def vector_of(node):
    return node.records.replication.vector()


def sync_error(node, peer):
    """Return why a node's last exchange with a peer failed, or ''."""
    (status,) = (p for p in node.status().peers if p.site == peer.site)
    return status.error or ''


def quarantine_reasons(node, key):
    """Return why a node has quarantined what nantes sent under a key."""
    return ' '.join(
        entry.reason
        for entry in node.status().quarantined
        if (entry.peer, entry.key) == ('nantes', describe_record(key))
    )


def assert_healthy(cloud):
    """Assert that paris still syncs with rennes and serves its users."""
    paris, rennes, _ = cloud
    for source, target in ((rennes, paris), (paris, rennes)):
        image = source.images.create()
        cloud.wait_for(lambda t=target, i=image: t.records.get('image', i))
    assert not sync_error(paris, rennes)
    ordinary.read_all(paris.api.db)


def inject_records(liar, *forged, vector=lambda honest: honest):
    """Make a site add records to its pages, and rewrite their vector."""
    cache = liar.agent.record_handlers._sent_vectors
    requested = []

    def decode_request(request):
        requested.append(type(cache).decode_request(cache, request))
        return requested[-1]

    def lie(body):
        honest_frames, last = frames_in(body)
        honest, _, _ = validation.parse_page_trailer(
            framing.unpack(last), requested[-1]
        )
        trailer = RecordPage(vector(honest)).trailer(requested[-1])
        return frames([*honest_frames, *forged], framing.pack(trailer))

    forged = [signed(liar, frame) for frame in forged]
    cache.decode_request = decode_request
    liar.tamper['/v1/records'] = lie


def withhold_records(node):
    """Make a site answer every pull with an empty last page."""
    page = frames([], framing.pack([{}, None, None, 1]))
    node.tamper['/v1/records'] = lambda honest: page


def written(liar, kind, id, fields, seen=()):
    """Return an encoded record, as if it were a site's next write."""
    dot = incarnation(liar), vector_of(liar)[incarnation(liar)] + 1
    return codec.encode(
        Record(
            kind,
            id,
            Creation(7, liar.site, 'n') if kind == 'image' else None,
            dict([*seen, dot]),
            {name: {dot: Sibling(1 << 50, v)} for name, v in fields.items()},
        )
    )


def signed(site, frame):
    """Sign a forged record, so that it reaches the checks that follow the
    signature. Any other frame is returned unchanged.
    """
    try:
        record = codec.decode(frame).content
    except errors.GeoError:
        return frame
    signature = site.records.keys.sign(codec.signed_text(record, False, {}))
    record.versions = (SignedVersion(record.content, False, {}, *signature),)
    return codec.encode(record)


def frames(data_frames, last=b''):
    """Encode arbitrary frames as a response body."""
    return b''.join(framing.frames(data_frames, last))


def answers(body):
    """Yield (description, body factory) for each mutation of an honest
    response.
    """
    if is_stream(body):
        data_frames, last = frames_in(body)
        for description, make in mutations.mutations(
            msgpack.unpackb(last, strict_map_key=False) if last else None
        ):
            yield (
                f'the last frame {description}',
                lambda make=make: frames(
                    data_frames, mutations.packed(make())
                ),
            )
        for description, data in _FRAMES.items():
            yield (
                f'a frame of {description}',
                lambda data=data: frames([*data_frames, data], last),
            )
        yield 'no last frame', lambda: frames(data_frames, last)[:-9]
    elif body[:1] == bytes([codec.VERSION]):
        for description, make in mutations.of_record(body):
            yield description, lambda make=make: mutations.sealed(make())
    elif body:
        for description, make in mutations.mutations(
            msgpack.unpackb(body, strict_map_key=False)
        ):
            yield description, lambda make=make: mutations.packed(make())
