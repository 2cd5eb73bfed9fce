# SPDX-License-Identifier: Apache-2.0
"""P6: who is asked for what, while several images are read."""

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
    """Of images that have the same chunks."""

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
    made = Transfer(
        TransferKey(image, image.encode(), image),
        Tables(),
        lambda: [Candidate('paris/paris', Provider(), SourceRank.COMPLETE)],
        random.Random(1),
    )
    made.refresh_candidates()
    return made


@pytest.mark.parametrize('priority', [Priority.READ, Priority.PLACEMENT])
def test_p6_an_image_that_comes_leaves_others_their_part_of_a_link(priority):
    def keep(its, label, name, data):
        with streams.lock:
            its.mark_stored([name])

    streams = Streams(keep)
    both = first, second = transfer('first'), transfer('second')
    streams.transfers.update({its.key[:2]: its for its in both})
    all_of_it = Waiter(PLACES, priority)
    some = Waiter(dict(itertools.islice(PLACES.items(), 20)))

    def begin(its, waiter):
        with streams.lock:
            its.add_waiter(waiter)
            streams.schedule_waiter(its, waiter)

    begin(first, all_of_it)
    while (
        len(all_of_it.remaining) > len(PLACES) * 0.9
    ):  # until it has its pace
        time.sleep(0.001)
    begin(second, some)
    assert some.done.wait(30)
    left = len(all_of_it.remaining)
    assert all_of_it.done.wait(30)
    assert left > len(PLACES) / 2
