# SPDX-License-Identifier: Apache-2.0
"""Commands of ``glance-geo`` accept the name of an image instead of its ID."""

import json
from types import SimpleNamespace

import pytest

from glance_geo.assembly import local, metadata, stores
from glance_geo.core import errors
from glance_geo.db import api
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, merge_all
from tests.support.sites import commands

OTHER_ID = '00000000-0000-4000-8000-000000000001'


@pytest.fixture
def sites(monkeypatch):
    """The data APIs of paris, where the commands run, and of rennes."""
    paris, rennes = (
        api.load('memory://', site=name) for name in ('paris', 'rennes')
    )
    paris.records.update('site', 'rennes', lambda present: {'zone': 'eu'})
    paris.records.trash_period_us = 7 * 86_400_000_000
    conf = {}
    monkeypatch.setattr(commands.App, 'configuration', lambda app: conf)
    monkeypatch.setattr(metadata, 'installed_data_api', lambda conf: paris)
    monkeypatch.setattr(local, 'local_agent', lambda conf: None)
    monkeypatch.setattr(stores, 'is_local', lambda conf, image: True)
    return paris, rennes


def run(name, *arguments):
    command_class = commands.COMMANDS[name].load()
    return json.loads(commands.run(command_class, *arguments, '-f', 'json')[1])


def create_image(sites, image_id):
    """Create an image named debian, and replicate it."""
    paris, _ = sites
    paris.image_create(
        ADMIN,
        {'id': image_id, 'name': 'debian', 'status': 'queued', 'owner': 'one'},
    )
    merge_all(*sites)


def create_conflict(sites, image_id):
    create_image(sites, image_id)
    for min_ram, site in enumerate(sites, start=1):
        site.image_update(ADMIN, image_id, {'min_ram': min_ram})
    merge_all(*sites)


def create_trashed_image(sites, image_id):
    paris, _ = sites
    create_image(sites, image_id)
    url = f'geo://geo/{image_id}/{"a" * 64}/{"0" * 16}/k1.{"b" * 64}'
    paris.image_location_add(
        ADMIN, image_id, {'url': url, 'metadata': {}, 'status': 'active'}
    )
    paris.image_update(ADMIN, image_id, {'status': 'active'})
    paris.image_destroy(ADMIN, image_id)


def test_a_conflict_is_shown_and_resolved_by_name(sites):
    create_conflict(sites, ID)
    assert {row['value'] for row in run('conflicts_show', 'debian')} == {1, 2}
    resolved = run('conflicts_resolve', 'debian', 'min_ram', '--keep', 'paris')
    assert resolved == {'kind': 'image', 'id': ID, 'field': 'min_ram'}
    assert run('conflicts_show', 'debian') == []


@pytest.mark.parametrize('selection', ['debian', '--all'])
def test_a_purge_needs_confirmation(sites, monkeypatch, selection):
    create_trashed_image(sites, ID)
    terminal = SimpleNamespace(isatty=lambda: True, readline=lambda: 'n')
    monkeypatch.setattr('sys.stdin', terminal)
    with pytest.raises(errors.ConfigurationInvalid, match='did not confirm'):
        run('trash_purge', selection)
    assert run('trash_purge', selection, '--yes') == [
        {'id': ID, 'scope': 'all sites'}
    ]
    assert run('trash_purge', '--all') == []


def test_an_image_in_the_trash_is_restored_by_name(sites):
    create_trashed_image(sites, ID)
    create_image(sites, OTHER_ID)  # The name is in use again.
    assert run('trash_restore', 'debian')['previous_id'] == ID


@pytest.mark.parametrize(
    'create, arguments',
    [
        (create_conflict, ('conflicts_show',)),
        (create_trashed_image, ('trash_restore',)),
    ],
)
def test_an_ambiguous_name_is_an_error_that_lists_the_ids(
    sites, create, arguments
):
    create(sites, ID)
    create(sites, OTHER_ID)
    with pytest.raises(errors.ConfigurationInvalid, match=f'{ID}, {OTHER_ID}'):
        run(*arguments, 'debian')
