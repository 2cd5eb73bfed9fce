# SPDX-License-Identifier: Apache-2.0
"""Selection of local images as delta bases for a transfer."""

import random

import pytest

from glance_geo.core import errors
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.core.transfer.schedule import SourceRank
from glance_geo.replication.transfer import encoder
from glance_geo.replication.transfer.bases import BaseFinder
from glance_geo.replication.transfer.sources import Candidate
from tests.support.image_data import chunks
from tests.support.image_data.packs import upload_as

store = chunks.store  # a fixture

DATA = random.Random(7).randbytes(1_000_000)
PARIS = 'paris/paris'


def stored(store, image, data, project=''):
    """Store an image, and mark it complete."""
    manifest = upload_as(store, data, image, project).manifest
    assert store.count([image], manifest)[0]
    return ImageData(image, manifest)


class Sources:
    """Reports that paris has every image, and that nantes may have it.

    :ivar tenants: maps an image to its project; other images are public
    """

    def __init__(self):
        self.deleted, self.tenants, self.forbidden = set(), {}, set()

    def allows(self, image, manifest, site):
        return (image, site) not in self.forbidden

    def tenant(self, image, manifest):
        return self.tenants.get(image, '')

    def candidates(self, image, manifest):
        if image in self.deleted:
            raise errors.ImageDataUnavailable('it lists no such data')
        return [
            Candidate(PARIS, None, SourceRank.COMPLETE),
            Candidate('nantes/nantes', None, None),
        ]


@pytest.fixture
def sources():
    return Sources()


@pytest.fixture
def offered(runtime, simulation, store, sources):
    """Return a function that lists the bases of the image ``wanted``."""
    finder, wanted = (
        BaseFinder(runtime, store, sources),
        stored(store, 'wanted', b'x'),
    )

    def offered(project='', node=PARIS):
        simulation.run(31)  # The result of a search is reused for a while.
        bases = finder.shared_with(node, wanted, project)
        return [base.data.image for base in bases]

    return offered


def store_all(store, **projects):
    """Store images whose sizes differ more and more from the wanted one."""
    for size, (image, project) in enumerate(projects.items(), 2):
        stored(store, image, DATA[:size], project)


def test_images_of_the_nearest_size_come_first(store, sources, offered):
    assert offered() == []
    for size in 5, 2, 3:
        stored(store, f'other-{size}', DATA[:size])
    assert offered() == ['other-2', 'other-3', 'other-5']
    sources.deleted.add('other-2')
    assert offered() == ['other-3', 'other-5']


def test_only_complete_sources_are_offered_a_base(store, offered):
    store_all(store, other='')
    assert offered(node='nantes/nantes') == []


def test_p7_images_of_other_projects_are_not_bases(store, offered):
    store_all(store, own='one', foreign='two', public='')
    assert offered('one') == ['own', 'public']
    # Any user can observe the transfer speed of a public image.
    assert offered('') == ['public']


def test_p7_project_isolation_holds_with_shared_chunks(
    store, sources, offered
):
    store_all(store, own='', foreign='', public='')
    sources.tenants = {'own': 'one', 'foreign': 'two', 'wanted': 'one'}
    assert offered() == ['own', 'public']
    del sources.tenants['wanted']
    assert offered() == ['public']


def test_p7_a_base_is_withdrawn_from_a_site_that_may_not_store_it(
    store, sources, offered
):
    store_all(store, other='')
    assert offered() == ['other']
    sources.forbidden = {('other', 'paris')}
    assert offered() == []


def test_p5_the_encoder_chooses_the_most_similar_candidate(store, rng):
    wanted = stored(store, 'wanted', DATA)
    unlike, similar, best = (
        stored(store, str(kept), DATA[:kept] + rng.randbytes(len(DATA) - kept))
        for kept in (0, 400_000, 800_000)
    )

    def chosen(*candidates):
        job = encoder.Job(wanted, candidates, [[]] * len(candidates))
        return [candidates[o.choice] for o in encoder.run(store, job)][:1]

    assert chosen(unlike, similar, best, None) == [best]
    assert chosen(unlike, None) == [None]
    assert chosen(unlike) == []
    assert chosen(ImageData('evicted', bytes(32)), similar) == [similar]
