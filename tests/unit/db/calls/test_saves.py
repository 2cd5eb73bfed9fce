# SPDX-License-Identifier: Apache-2.0
"""Glance saves whole images, but a save must not undo changes made since the
image was read.

The requests go through Glance's own repository, so these tests detect a Glance
release that passes back other objects than it received.
"""

import contextlib
import itertools
from unittest import mock

import pytest
from glance import db
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.db import api
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, merge_all


def location(name):
    return {'url': f'http://{name}/', 'metadata': {}, 'status': 'active'}


def setting(name, value):
    return lambda image: setattr(image, name, value)


# No two edits change the same value.
EDITS = {
    'rename': setting('name', 'new'),
    'make private': setting('visibility', 'private'),
    'protect': setting('protected', True),
    'hash': setting('checksum', 'c' * 32),
    'deactivate': lambda image: image.deactivate(),
    'add a property': lambda image: image.extra_properties.update(new='1'),
    'set a property': lambda image: image.extra_properties.update(a='2'),
    'remove a property': lambda image: image.extra_properties.pop('b'),
    'tag': lambda image: image.tags.add('new'),
    'untag': lambda image: image.tags.remove('old'),
    'add a location': lambda image: image.locations.append(location('three')),
    'remove a location': lambda image: image.locations.pop(0),
}


@contextlib.contextmanager
def sites():
    data_apis = [
        api.load('memory://', site=name) for name in ('paris', 'rennes')
    ]
    data_apis[0].image_create(
        ADMIN,
        {
            'id': ID,
            'status': 'active',
            'visibility': 'public',
            'properties': {'a': '1', 'b': '1'},
            'locations': [location('one'), location('two')],
        },
    )
    data_apis[0].image_tag_set_all(ADMIN, ID, ['old'])
    merge_all(*data_apis)
    yield data_apis, [db.ImageRepo(ADMIN, data_api) for data_api in data_apis]
    for data_api in data_apis:
        data_api.close()


def view(image):
    return (
        (image.name, image.visibility, image.protected, image.status),
        (image.checksum, dict(image.extra_properties), image.tags),
        sorted(entry['url'] for entry in image.locations),
    )


@given(st.dictionaries(st.sampled_from(list(EDITS)), st.integers(0, 1)))
def test_p4_a_save_keeps_changes_made_since_its_read(edits):
    if 'remove a location' in edits:
        edits['remove a location'] = 0  # Only an image's home may remove it.
    with sites() as (data_apis, repositories):
        expected = repositories[0].get(ID)
        read = {name: repositories[at].get(ID) for name, at in edits.items()}
        for name, at in edits.items():
            EDITS[name](expected)
            EDITS[name](read[name])
            repositories[at].save(read[name])
            merge_all(*data_apis)
        for repository in repositories:
            assert view(repository.get(ID)) == view(expected)


def test_a_second_save_can_revert_the_first():
    with sites() as (_, (repository, _)):
        image, before = repository.get(ID), view(repository.get(ID))
        for name in ('protect', 'add a property', 'tag', 'add a location'):
            EDITS[name](image)
        repository.save(image)
        image.protected = False
        del image.extra_properties['new'], image.locations[-1]
        image.tags.remove('new')
        repository.save(image)
        assert view(repository.get(ID)) == before


def save_without_response(data_api, repository, image, is_stored):
    """Save an image to a backend that fails before or after the write."""
    update = data_api.records.update

    def fail(*arguments):
        if is_stored:
            update(*arguments)
        raise errors.BackendUnavailable('no answer')

    with (
        mock.patch.object(data_api.records, 'update', fail),
        pytest.raises(Exception, match='no answer|unavailable'),
    ):
        repository.save(image)


@pytest.mark.parametrize('is_stored', [False, True])
def test_a_save_whose_response_was_lost_can_be_reverted(is_stored):
    with sites() as ((paris, _), (repository, _)):
        image, before = repository.get(ID), view(repository.get(ID))
        image.protected = True
        image.extra_properties = {'a': '2', 'new': '1'}
        EDITS['add a location'](image)
        save_without_response(paris, repository, image, is_stored)
        assert repository.get(ID).protected == is_stored
        image.protected = False
        image.extra_properties = {'a': '1', 'b': '1'}
        del image.locations[-1]
        repository.save(image)
        assert view(repository.get(ID)) == before


@pytest.mark.parametrize('first_save', ['succeeds', 'fails', 'times out'])
def test_p1_a_second_save_keeps_changes_of_other_requests(first_save):
    """Glance saves again to clean up after an upload whose save failed."""
    for own, other in itertools.permutations(EDITS, 2):
        with sites() as ((paris, _), (repository, _)):
            image, concurrent, expected = map(repository.get, [ID] * 3)
            EDITS[own](image)
            if first_save == 'succeeds':
                repository.save(image)
            else:
                is_stored = first_save == 'times out'
                save_without_response(paris, repository, image, is_stored)
            EDITS[other](concurrent)
            repository.save(concurrent)
            repository.save(image)
            EDITS[own](expected)
            EDITS[other](expected)
            assert view(repository.get(ID)) == view(expected), (own, other)


def test_p1_a_second_save_does_not_add_a_removed_location_again():
    with sites() as (_, (repository, _)):
        image = repository.get(ID)
        EDITS['add a location'](image)
        repository.save(image)
        concurrent = repository.get(ID)
        assert concurrent.locations.pop()['url'] == 'http://three/'
        repository.save(concurrent)
        repository.save(image)
        assert view(repository.get(ID)) == view(concurrent)
