# SPDX-License-Identifier: Apache-2.0
"""P6: request scheduling while several images are transferred."""

import contextlib
import itertools
import random
import time

import pytest

from glance_geo.core.images.manifest import name_of
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.transfer.streams import Streams
from glance_geo.replication.transfer.transfer import Transfer
from glance_geo.replication.transfer.waiters import TransferKey, Waiter

CHUNKS = {
    name_of(data): data for data in map(str.encode, map(str, range(3000)))
}
PLACES = {name: bitmaps.position_of(1, at) for at, name in enumerate(CHUNKS)}
NAMES = {place: name for name, place in PLACES.items()}


class Tables:
    """A manifest index for images that have the same chunks."""

    def names(self, positions):
        return [NAMES[place] for place in bitmaps.iter_positions(positions)]


class Provider:
    label = 'site paris'

    @contextlib.contextmanager
    def chunks(self, image, manifest, names, priority=None):
        yield self.frames(names)

    def frames(self, names):
        for name in names:
            time.sleep(0.001)
            yield CHUNKS[name]


def transfer(image):
    created = Transfer(
        TransferKey(image, image.encode(), image),
        Tables(),
        lambda: [Candidate('paris/paris', Provider(), SourceRank.COMPLETE)],
        random.Random(1),
    )
    created.refresh_candidates()
    return created


@pytest.mark.parametrize('priority', [Priority.READ, Priority.PLACEMENT])
def test_p6_running_transfer_shares_the_link_with_a_new_one(priority):
    def keep(target, label, name, data):
        with streams.lock:
            target.mark_stored([name])

    streams = Streams(keep)
    both = first, second = transfer('first'), transfer('second')
    streams.transfers.update({target.key[:2]: target for target in both})
    all_of_it = Waiter(PLACES, priority)
    some = Waiter(dict(itertools.islice(PLACES.items(), 20)))

    def begin(target, waiter):
        with streams.lock:
            target.add_waiter(waiter)
            streams.schedule_waiter(target, waiter)

    begin(first, all_of_it)
    while len(all_of_it.remaining) > len(PLACES) * 0.9:  # wait for full speed
        time.sleep(0.001)
    begin(second, some)
    assert some.done.wait(30)
    remaining = len(all_of_it.remaining)
    assert all_of_it.done.wait(30)
    assert remaining > len(PLACES) / 2
