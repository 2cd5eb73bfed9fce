# SPDX-License-Identifier: Apache-2.0
"""The real sync between two record stores, with no network between them."""

import contextlib

from glance_geo.core.records import codec
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.pull import pull as pull_records
from tests.support.records import audits


class _Frames(list):
    last = b''


class Peer:
    """In-process peer that answers the sync requests of another site.

    :param change: function that receives the frames and returns the frames
        that are delivered
    """

    def __init__(self, origin, change=lambda frames: frames):
        self.origin, self.site, self.change = origin, origin.site, change

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False, marked=None):
        page = self.origin.replication.newer_page(vector, framing.PAGE, marked)
        answer = _Frames(
            self.change([codec.encode(record) for record in page.records])
        )
        answer.last = framing.pack(page.trailer(vector))
        yield answer

    @contextlib.contextmanager
    def states(self, keys):
        yield _Frames(
            self.change(
                [codec.encode(record) for record in self.origin.states(keys)]
            )
        )

    def digest(self, request):
        return anti_entropy.answer(self.origin, request)

    def ranges(self, sums):
        return audits.ranges_response(audits.digests_of(self.origin), sums)

    def round(self, mine):
        return self.origin.rounds.join_round(mine, 'a peer')


def pull(to, source):
    """Pull the records of the store ``source`` into the store ``to``."""
    return pull_records(to, Peer(source))
