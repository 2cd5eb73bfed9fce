# SPDX-License-Identifier: Apache-2.0
"""Selection of local images as delta bases for a transfer."""

import io
import random
from unittest import mock

import pytest
from glance_geo.core.transfer.encoding import Encoding
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.transfer.delta import (
    DeltaBaseFinder,
    DeltaBaseSelector,
    DeltaTarget,
)
from glance_geo.replication.transfer.seeder import Seeder

from glance_geo.core import errors
from glance_geo.core.images import similarity
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.manifest_index import create_table_cache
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
        self.forbidden = set()

    def allows(self, image, manifest, site):
        return (image, site) not in self.forbidden

    def tenant(self, image, manifest):
        return self.tenants.get(image, '')

    def candidates(self, image, manifest):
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


@pytest.fixture
def finder(runtime, store, holders):
    return DeltaBaseFinder(
        runtime,
        store,
        holders,
        Seeder(runtime, 'brest/brest'),
        create_table_cache(runtime),
    )


def offer(selector, node):
    source = Candidate(node, None, SourceRank.COMPLETE)
    return list(
        selector.offer(source, Priority.READ, Encoding(9, deltas=True)).bases
    )


def find_bases(finder, manifest, project=''):
    return [
        base.replica.image
        for base in finder.find(DeltaTarget('wanted', manifest, project))
    ]


def test_most_similar_images_come_first(store, holders, finder):
    stored(store, 'unlike', random.Random(8).randbytes(4_000_000))
    for part in (5, 1, 3):
        stored(store, f'other-{part}', with_other(part / 10, part))
    wanted = stored(store, 'wanted', DATA)
    assert find_bases(finder, wanted) == ['other-1', 'other-3', 'other-5']
    holders.deleted.add('other-1')
    assert find_bases(finder, wanted) == ['other-3', 'other-5']


def test_concurrent_searches_sketch_each_image_once(
    runtime, simulation, store, finder, monkeypatch
):
    stored(store, 'other', with_other(0.1, 1))
    wanted = stored(store, 'wanted', DATA)
    sketch, sketched = similarity.sketch, []

    def slow(segments):
        sketched.append(segments)
        runtime.clock.sleep(1.0)
        return sketch(segments)

    monkeypatch.setattr(similarity, 'sketch', slow)
    for _ in range(2):
        bases = DeltaBaseSelector(
            runtime.clock, finder, DeltaTarget('wanted', wanted, '')
        )
        # Each of several requests asks for the bases.
        assert offer(bases, 'paris/paris') == offer(bases, 'nantes') == []
    simulation.run(10)
    assert len(sketched) == 3


def test_search_is_repeated_until_a_base_is_found(
    runtime, simulation, store, finder, monkeypatch
):
    wanted = stored(store, 'wanted', DATA)
    find, searches = finder.find, []
    monkeypatch.setattr(
        finder, 'find', lambda *image: searches.append(image) or find(*image)
    )
    bases = DeltaBaseSelector(
        runtime.clock, finder, DeltaTarget('wanted', wanted, '')
    )

    def offered(node, seconds):
        images = [base.image for base in offer(bases, node)]
        simulation.run(seconds)
        return images

    assert offered('paris/paris', 0.1) == [] and len(searches) == 1
    # The previous image has just arrived and was not counted yet.
    stored(store, 'before', with_other(0.1, 1))
    assert offered('paris/paris', 1) == [] and len(searches) == 1
    assert offered('paris/paris', 10) == [] and len(searches) == 2
    assert offered('paris/paris', 10) == ['before']
    assert offered('nantes/nantes', 10) == []
    bases.disable('a base was deleted')
    assert offered('paris/paris', 1000) == [] and len(searches) == 2


def test_p5_only_repeated_comparisons_wait_for_the_backoff(
    runtime, simulation, store, holders, finder, monkeypatch
):
    """The first request goes to a partial replica, which cannot compare."""
    stored(store, 'before', with_other(1, 1))
    target = DeltaTarget('wanted', stored(store, 'wanted', DATA), '')
    complete, partial, _ = holders.candidates('wanted', target.manifest)
    compare = mock.Mock(side_effect=errors.PeerBusy('still comparing'))
    monkeypatch.setattr(finder, 'compare', compare)
    bases = DeltaBaseSelector(runtime.clock, finder, target)
    for source, comparisons in (partial, 0), (complete, 1), (complete, 1):
        bases.offer(source, Priority.READ, Encoding(3, True, inflate=True))
        simulation.run(0.01)
        assert compare.call_count == comparisons


def test_only_complete_sources_are_offered_a_base(store, holders, finder):
    stored(store, 'other', with_other(0.1, 1))
    wanted = stored(store, 'wanted', DATA)
    (base,) = finder.find(DeltaTarget('wanted', wanted, ''))
    assert base.sources == {'paris/paris'}


def test_p7_images_of_other_projects_are_not_bases(store, holders, finder):
    stored(store, 'own', with_other(0.1, 1), 'one')
    stored(store, 'foreign', with_other(0.2, 2), 'two')
    stored(store, 'public', with_other(0.3, 3))
    wanted = stored(store, 'wanted', DATA, 'one')
    assert find_bases(finder, wanted, 'one') == ['own', 'public']
    # Any user can observe the transfer speed of a public image.
    assert find_bases(finder, wanted, '') == ['public']


def test_p7_project_isolation_holds_with_shared_chunks(store, holders, finder):
    for number, image in enumerate(('own', 'foreign', 'public'), 1):
        stored(store, image, with_other(number / 10, number))
    wanted = stored(store, 'wanted', DATA)
    holders.tenants = {'own': 'one', 'foreign': 'two', 'wanted': 'one'}
    assert find_bases(finder, wanted) == ['own', 'public']
    del holders.tenants['wanted']
    assert find_bases(finder, wanted) == ['public']


def test_p7_only_permitted_images_are_compared_by_content(
    store, holders, finder
):
    for number, image in enumerate(('own', 'foreign', 'public', 'zoned'), 1):
        stored(store, image, with_other(1, number)[: -1000 * number])
    target = DeltaTarget('wanted', stored(store, 'wanted', DATA), '')
    holders.tenants = {'own': 'one', 'foreign': 'two', 'wanted': 'one'}
    holders.forbidden = {('zoned', 'paris')}

    def guesses(node):
        return [
            image.replica.image
            for image in finder.candidates_by_size(target, node)
        ]

    assert guesses('paris/paris') == ['own', 'public']
    assert guesses('nantes/nantes') == []
    del holders.tenants['wanted']
    assert guesses('paris/paris') == ['public']


def test_p7_a_base_is_withdrawn_from_a_site_that_may_not_store_it(
    runtime, simulation, store, holders, finder
):
    stored(store, 'other', with_other(0.1, 1))
    target = DeltaTarget('wanted', stored(store, 'wanted', DATA), '')
    bases = DeltaBaseSelector(runtime.clock, finder, target)
    offer(bases, 'paris/paris')
    simulation.run(1)
    assert offer(bases, 'paris/paris')
    holders.forbidden = {('other', 'paris')}
    assert not offer(bases, 'paris/paris')


def test_p5_blocked_searches_slow_a_download_only_briefly(
    runtime, simulation, finder
):
    for owner in range(4):
        finder.searches.spawn(
            'blocked', lambda: runtime.clock.sleep(99), owner
        )
    bases = DeltaBaseSelector(runtime.clock, finder, DeltaTarget('a', b'', ''))
    for _ in range(10):
        offer(bases, 'paris/paris')
    assert bases.is_preparing and finder.searches.counts() == (4, 1)
    simulation.run(3)
    assert not bases.is_preparing
