# SPDX-License-Identifier: Apache-2.0
"""Which images that are here others may be told by."""

import io
import random
import threading
import time

import pytest

from glance_geo.core import errors
from glance_geo.core.images import similarity
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.transfer.delta_bases import (
    DeltaBaseFinder,
    DeltaBaseSelector,
    SimilarImage,
)
from glance_geo.replication.transfer.manifest_index import TableCache
from glance_geo.store.upload import upload
from tests.support import chunks

store = chunks.store  # a fixture

DATA = random.Random(7).randbytes(4_000_000)


def stored(store, image, data, project=''):
    """Store an image that is known to be whole; return its manifest."""
    found = upload(
        store,
        image,
        '0' * 16,
        io.BytesIO(data),
        len(data),
        'sha512',
        project=project,
    )
    assert store.count([image], found.manifest)[0]
    return found.manifest


def with_other(part, seed):
    """Return the image with other bytes at the end: so much of it."""
    kept = int(len(DATA) * (1 - part))
    return DATA[:kept] + random.Random(seed).randbytes(len(DATA) - kept)


class Holders:
    """Says that somebody has all images, and somebody else some of each.

    :ivar tenants: image -> its project; others are public
    """

    def __init__(self):
        self.deleted = set()
        self.tenants = {}

    def tenant(self, image, manifest):
        return self.tenants.get(image, '')

    def __call__(self, image, manifest):
        if image in self.deleted:
            raise errors.ImageDataUnavailable('it lists no such data')
        return [
            Candidate('paris/paris', None, SourceRank.COMPLETE),
            Candidate('nantes/nantes', None, SourceRank.PARTIAL),
            Candidate('rennes/rennes', None, None),
        ]


@pytest.fixture
def holders():
    return Holders()


def found(store, holders, manifest, project=''):
    likenesses = DeltaBaseFinder(store, holders, holders.tenant, TableCache())
    return [
        its.replica.image
        for its in likenesses.find('wanted', manifest, project)
    ]


def test_the_most_alike_come_first(store, holders):
    stored(store, 'unlike', random.Random(8).randbytes(4_000_000))
    for part in (5, 1, 3):
        stored(store, f'other-{part}', with_other(part / 10, part))
    wanted = stored(store, 'wanted', DATA)
    assert found(store, holders, wanted) == ['other-1', 'other-3', 'other-5']
    holders.deleted.add('other-1')
    assert found(store, holders, wanted) == ['other-3', 'other-5']


def test_images_that_begin_together_have_the_others_read_once(
    store, holders, monkeypatch
):
    stored(store, 'other', with_other(0.1, 1))
    wanted = stored(store, 'wanted', DATA)
    likenesses = DeltaBaseFinder(store, holders, holders.tenant, TableCache())
    sketch, made = similarity.sketch, []

    def slow(segments):
        made.append(segments)
        time.sleep(0.05)  # enough for the other one to begin as well
        return sketch(segments)

    monkeypatch.setattr(similarity, 'sketch', slow)
    both = [
        threading.Thread(target=likenesses.find, args=('wanted', wanted, ''))
        for _ in range(2)
    ]
    for each in both:
        each.start()
    for each in both:
        each.join()
    assert len(made) == 3


def test_what_is_like_an_image_is_looked_for_until_it_is_found():
    looked, there, now = threading.Semaphore(0), [], [0.0]

    def find():
        found = list(there)
        looked.release()
        return found

    bases = DeltaBaseSelector(find, lambda copy: copy, lambda: now[0])
    assert bases.for_node('paris') == [] and looked.acquire(timeout=10)
    # The image before came a moment ago, and was not counted yet.
    there.append(SimilarImage('before', frozenset(['paris'])))
    assert bases.for_node('paris') == [] and not looked.acquire(timeout=0.05)
    deadline = time.monotonic() + 10
    while not bases.for_node('paris'):
        now[0] += 1.0
        assert time.monotonic() < deadline
    assert (
        bases.for_node('paris') == ['before']
        and bases.for_node('nantes') == []
    )
    assert looked.acquire(timeout=0) and not looked.acquire(timeout=0)
    bases.disable()
    now[0] += 1000.0
    assert bases.for_node('paris') == [] and not looked.acquire(timeout=0.05)


def test_only_who_has_all_of_one_is_to_hear_of_it(store, holders):
    stored(store, 'other', with_other(0.1, 1))
    wanted = stored(store, 'wanted', DATA)
    likenesses = DeltaBaseFinder(store, holders, holders.tenant, TableCache())
    (its,) = likenesses.find('wanted', wanted, '')
    assert its.sources == {'paris/paris'}


def test_p7_what_other_projects_have_makes_no_difference(store, holders):
    stored(store, 'own', with_other(0.1, 1), 'one')
    stored(store, 'foreign', with_other(0.2, 2), 'two')
    stored(store, 'public', with_other(0.3, 3))
    wanted = stored(store, 'wanted', DATA, 'one')
    assert found(store, holders, wanted, 'one') == ['own', 'public']
    # Of what all see, everybody can tell how fast it comes.
    assert found(store, holders, wanted, '') == ['public']


def test_p7_nor_where_all_projects_share_chunks(store, holders):
    for number, image in enumerate(('own', 'foreign', 'public'), 1):
        stored(store, image, with_other(number / 10, number))
    wanted = stored(store, 'wanted', DATA)
    holders.tenants = {'own': 'one', 'foreign': 'two', 'wanted': 'one'}
    assert found(store, holders, wanted) == ['own', 'public']
    del holders.tenants['wanted']
    assert found(store, holders, wanted) == ['public']
