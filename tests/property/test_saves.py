# SPDX-License-Identifier: Apache-2.0
"""Glance saves whole images: a save must not undo what came since its read.

The requests go through Glance's own repository, so that a release which hands
back something else than it got is noticed.
"""

import contextlib
from unittest import mock

import pytest
from glance import db
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.db import api
from tests.support.callers import ADMIN
from tests.support.conflicts import ID, merge_all


def location(name):
    return {'url': f'http://{name}/', 'metadata': {}, 'status': 'active'}


def setting(name, value):
    return lambda image: setattr(image, name, value)


# No two of them touch the same.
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
    made = [api.load('memory://', site=name) for name in ('paris', 'rennes')]
    made[0].image_create(
        ADMIN,
        {
            'id': ID,
            'status': 'active',
            'visibility': 'public',
            'properties': {'a': '1', 'b': '1'},
            'locations': [location('one'), location('two')],
        },
    )
    made[0].image_tag_set_all(ADMIN, ID, ['old'])
    merge_all(*made)
    yield made, [db.ImageRepo(ADMIN, each) for each in made]
    for each in made:
        each.close()


def view(image):
    return (
        (image.name, image.visibility, image.protected, image.status),
        (image.checksum, dict(image.extra_properties), image.tags),
        sorted(each['url'] for each in image.locations),
    )


@given(st.dictionaries(st.sampled_from(list(EDITS)), st.integers(0, 1)))
def test_p4_a_save_undoes_nothing_that_came_since_its_read(edits):
    if 'remove a location' in edits:
        edits['remove a location'] = 0  # Only an image's home may.
    with sites() as (made, repositories):
        expected = repositories[0].get(ID)
        read = {name: repositories[at].get(ID) for name, at in edits.items()}
        for name, at in edits.items():
            EDITS[name](expected)
            EDITS[name](read[name])
            repositories[at].save(read[name])
            merge_all(*made)
        for repository in repositories:
            assert view(repository.get(ID)) == view(expected)


def test_what_was_saved_is_taken_back_by_the_next_save():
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


def test_a_save_whose_answer_was_lost_is_taken_back_too():
    with sites() as ((paris, _), (repository, _)):
        update = paris.records.update

        def stores_and_fails(*arguments):
            update(*arguments)
            raise errors.BackendUnavailable('no answer')

        image = repository.get(ID)
        image.protected = True
        with (
            mock.patch.object(paris.records, 'update', stores_and_fails),
            pytest.raises(Exception, match='no answer|unavailable'),
        ):
            repository.save(image)
        assert repository.get(ID).protected
        image.protected = False
        repository.save(image)
        assert not repository.get(ID).protected
