# SPDX-License-Identifier: Apache-2.0
"""What sites say of other sites' writes."""

from glance_geo.core.records import codec
from glance_geo.core.records.record import Creation, Record, Sibling
from glance_geo.replication.rpc import framing
from tests.hostile import members


def tells(liar, *frames, vector=lambda honest: honest):
    """Let a site send some records more, and another vector at the end. It
    tells whole vectors, never differences."""
    told = liar.agent.peer_server._sent_vectors
    asked = type(told).asked
    told.asked = lambda document: (asked(told, document)[0], False)

    def lie(body):
        found, last = members.frames_in(body)
        return members.frames(
            [*found, *frames], framing.pack(vector(framing.unpack(last)))
        )

    liar.lies['/v1/records'] = lie


def written(liar, kind, id, fields, seen=None, name=None):
    """Return a record as if some site had written it."""
    name = name or liar.records.incarnation
    number = liar.records.vector().get(name, 0) + 1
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
