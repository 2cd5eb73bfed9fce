# SPDX-License-Identifier: Apache-2.0
"""Selection of local images as delta bases for a transfer."""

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
    """Store an image, mark it complete and return its manifest."""
    result = upload(
        store,
        image,
        '0' * 16,
        io.BytesIO(data),
        len(data),
        'sha512',
        project=project,
    )
    assert store.count([image], result.manifest)[0]
    return result.manifest


def with_other(part, seed):
    """Return the image data with its last fraction ``part`` replaced."""
    kept = int(len(DATA) * (1 - part))
    return DATA[:kept] + random.Random(seed).randbytes(len(DATA) - kept)


class Holders:
    """Reports one complete and one partial source for every image.

    :ivar tenants: maps an image to its project; other images are public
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


def find_bases(store, holders, manifest, project=''):
    finder = DeltaBaseFinder(store, holders, holders.tenant, TableCache())
    return [
        base.replica.image for base in finder.find('wanted', manifest, project)
    ]


def test_most_similar_images_come_first(store, holders):
    stored(store, 'unlike', random.Random(8).randbytes(4_000_000))
    for part in (5, 1, 3):
        stored(store, f'other-{part}', with_other(part / 10, part))
    wanted = stored(store, 'wanted', DATA)
    assert find_bases(store, holders, wanted) == [
        'other-1',
        'other-3',
        'other-5',
    ]
    holders.deleted.add('other-1')
    assert find_bases(store, holders, wanted) == ['other-3', 'other-5']


def test_concurrent_searches_sketch_each_image_once(
    store, holders, monkeypatch
):
    stored(store, 'other', with_other(0.1, 1))
    wanted = stored(store, 'wanted', DATA)
    finder = DeltaBaseFinder(store, holders, holders.tenant, TableCache())
    sketch, sketched = similarity.sketch, []

    def slow(segments):
        sketched.append(segments)
        time.sleep(0.05)  # long enough for the other thread to start
        return sketch(segments)

    monkeypatch.setattr(similarity, 'sketch', slow)
    both = [
        threading.Thread(target=finder.find, args=('wanted', wanted, ''))
        for _ in range(2)
    ]
    for thread in both:
        thread.start()
    for thread in both:
        thread.join()
    assert len(sketched) == 3


def test_search_is_repeated_until_a_base_is_found():
    looked, available, now = threading.Semaphore(0), [], [0.0]

    def find():
        snapshot = list(available)
        looked.release()
        return snapshot

    bases = DeltaBaseSelector(find, lambda copy: copy, lambda: now[0])
    assert bases.for_node('paris') == [] and looked.acquire(timeout=10)
    # The previous image has just arrived and was not counted yet.
    available.append(SimilarImage('before', frozenset(['paris'])))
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


def test_only_complete_sources_are_offered_a_base(store, holders):
    stored(store, 'other', with_other(0.1, 1))
    wanted = stored(store, 'wanted', DATA)
    finder = DeltaBaseFinder(store, holders, holders.tenant, TableCache())
    (base,) = finder.find('wanted', wanted, '')
    assert base.sources == {'paris/paris'}


def test_p7_images_of_other_projects_are_not_bases(store, holders):
    stored(store, 'own', with_other(0.1, 1), 'one')
    stored(store, 'foreign', with_other(0.2, 2), 'two')
    stored(store, 'public', with_other(0.3, 3))
    wanted = stored(store, 'wanted', DATA, 'one')
    assert find_bases(store, holders, wanted, 'one') == ['own', 'public']
    # Any user can observe the transfer speed of a public image.
    assert find_bases(store, holders, wanted, '') == ['public']


def test_p7_project_isolation_holds_with_shared_chunks(store, holders):
    for number, image in enumerate(('own', 'foreign', 'public'), 1):
        stored(store, image, with_other(number / 10, number))
    wanted = stored(store, 'wanted', DATA)
    holders.tenants = {'own': 'one', 'foreign': 'two', 'wanted': 'one'}
    assert find_bases(store, holders, wanted) == ['own', 'public']
    del holders.tenants['wanted']
    assert find_bases(store, holders, wanted) == ['public']
