# SPDX-License-Identifier: Apache-2.0
"""Sites that make false claims about other sites' writes."""

import threading

from glance_geo.core.records import codec, validation
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import Creation, Record, Sibling
from glance_geo.replication.rpc import framing
from tests.hostile import members


def inject_records(liar, *frames, vector=lambda honest: honest):
    """Make a site append forged records and a forged vector to its pulls."""
    sent_vectors = liar.agent.record_handlers._sent_vectors
    requested = threading.local()

    def decode_request(request):
        requested.vector = type(sent_vectors).decode_request(
            sent_vectors, request
        )
        return requested.vector

    sent_vectors.decode_request = decode_request
    frames = [members.signed(liar, frame) for frame in frames]

    def lie(body):
        honest_frames, last = members.frames_in(body)
        honest, _, _ = validation.parse_page_trailer(
            framing.unpack(last), requested.vector
        )
        trailer = RecordPage(vector(honest)).trailer(requested.vector)
        return members.frames([*honest_frames, *frames], framing.pack(trailer))

    liar.lies['/v1/records'] = lie


def written(liar, kind, id, fields, seen=None, name=None):
    """Return a record as if some site had written it."""
    name = name or liar.records.replication.incarnation
    number = liar.records.replication.vector().get(name, 0) + 1
    creation = (
        Creation(7, 'nantes', 'n') if kind in ('image', 'namespace') else None
    )
    return codec.encode(
        Record(
            kind,
            id,
            creation,
            {**(seen or {}), name: number},
            {
                field: {(name, number): Sibling(1 << 50, data)}
                for field, data in fields.items()
            },
        )
    )
