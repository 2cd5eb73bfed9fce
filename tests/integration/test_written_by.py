# SPDX-License-Identifier: Apache-2.0
"""What a site wrote that was removed is found, and dropped at every site."""

import io
import json

import pytest

from glance_geo.assembly import metadata
from glance_geo.core import errors
from glance_geo.core.records.record import write
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.revert import ALL
from glance_geo.db import api
from glance_geo.db.records import index_terms
from glance_geo.operations import site_writes
from glance_geo.replication.cluster import admission, retirement
from glance_geo.replication.replicas import replica_status
from tests.property.sync import pull
from tests.support import commands, metadata_backends
from tests.support.callers import ADMIN
from tests.support.commands import COMMANDS

IDS = [f'00000000-0000-4000-8000-00000000000{digit}' for digit in range(4)]
HONEST, HOSTILE, DELETED, BOTH = IDS
URL = 'https://images.example/x.img'


def active(id, **more):
    return {
        'id': id,
        'name': 'x',
        'owner': 'one',
        'status': 'active',
        'visibility': 'shared',
        'size': 3,
        'checksum': 'c',
        'properties': {'os': 'linux'},
        'locations': [{'url': URL, 'metadata': {}, 'status': 'active'}],
        **more,
    }


def opened(url):
    """Return Paris, whose metadata is at a URL, and Nantes, which is hostile;
    where one cluster serves all sites, it is there too."""
    made = [
        api.load(url, site='paris'),
        api.load(
            url if url.startswith('riak') else 'memory://', site='nantes'
        ),
    ]
    for data_api in made:
        site = data_api.records.site
        data_api.records.update(
            'site',
            site,
            lambda present, site=site: {
                'site': {'name': site, 'peers': ['paris', 'nantes']}
            },
        )
    return made


@pytest.fixture(params=('memory', 'sqlite', 'redis', 'riak'))
def sites(request, tmp_path):
    made = opened(metadata_backends.url(request.param, tmp_path))
    yield made
    for data_api in made:
        data_api.close()


def meet(*data_apis):
    for to in data_apis:
        for source in data_apis:
            if to is not source and not source.records.replicates:
                pull(to.records, source.records)


def keys(data_api):
    """Return the keys of what somebody might look at."""
    return [
        record.key
        for record in data_api.records.everything()
        if record.kind not in ('site', 'holding')
    ]


def drop_all(data_api, since_ms=0):
    return {
        (row.key, row.field): row
        for key in keys(data_api)
        for row in site_writes.revert_in_record(
            data_api.records, key, 'nantes', since_ms
        )
    }


def hostile_day(paris, nantes):
    """Let Nantes do all that it can to what Paris has, and make its own."""
    if paris.records.replicates:
        pytest.skip('does not apply: the backend replicates records itself')
    for id in (HONEST, DELETED):
        paris.image_create(ADMIN, active(id))
    paris.image_tag_create(ADMIN, HONEST, 'good')
    meet(paris, nantes)
    nantes.image_update(
        ADMIN,
        HONEST,
        {
            'name': 'evil',
            'visibility': 'public',
            'min_disk': 7,
            'protected': True,
            'properties': {'os': 'evil', 'more': 'evil'},
        },
        purge_props=True,
    )
    nantes.image_tag_create(ADMIN, HONEST, 'evil')
    nantes.image_member_create(
        ADMIN, {'image_id': HONEST, 'member': 'mallory'}
    )
    nantes.image_destroy(ADMIN, DELETED)
    nantes.image_create(ADMIN, active(HOSTILE))
    nantes.image_create(
        ADMIN, active(BOTH, owner='mallory', visibility='public')
    )
    nantes.metadef_namespace_create(
        ADMIN, {'namespace': 'evil', 'owner': 'one'}
    )
    nantes.task_create(
        ADMIN, {'type': 'import', 'status': 'pending', 'owner': 'one'}
    )
    paris.image_update(ADMIN, HONEST, {'name': 'good'})
    meet(paris, nantes)
    paris.image_tag_create(ADMIN, BOTH, 'good')
    retirement.retire(paris.records, 'nantes', 'paris', True)


def test_p7_what_a_removed_site_wrote_is_dropped_and_nothing_else(sites):
    paris, nantes = sites
    hostile_day(paris, nantes)
    told = {
        (row.key, row.field): row
        for record in list(paris.records.everything())
        for row in site_writes.find_in_record(record, 'nantes')
    }
    done = drop_all(paris)
    assert {place: row.effect for place, row in done.items()} == {
        place: row.effect for place, row in told.items()
    }
    ours = f'image/{HONEST}'
    assert (told[ours, 'name'].value, told[ours, 'name'].new_value) == (
        'evil',
        'good',
    )
    assert told[ours, 'visibility'].new_value == 'private'
    assert told[ours, 'prop:os'].owner == 'one'
    assert told[f'image/{DELETED}', 'deletion'].effect == 'stays'
    assert told[f'image/{HOSTILE}', ALL].effect == 'deleted'
    assert told['namespace/evil', ALL].effect == 'deleted'

    image = paris.image_get(ADMIN, HONEST)
    assert (
        image['name'],
        image['visibility'],
        image['min_disk'],
        image['protected'],
        image['status'],
        image['checksum'],
    ) == ('good', 'private', 0, False, 'active', 'c')
    assert [
        each.name for each in image['properties'] if not each.deleted
    ] == []
    assert [each['url'] for each in image['locations']] == [URL]
    assert paris.image_tag_get_all(ADMIN, HONEST) == ['good']
    assert not paris.image_member_find(ADMIN, HONEST)
    # Another site wrote in it: nobody sees it but its owner.
    assert paris.image_get(ADMIN, BOTH)['visibility'] == 'private'
    assert paris.image_tag_get_all(ADMIN, BOTH) == ['good']
    assert told[f'image/{BOTH}', 'owner'].effect == 'stays'
    assert {
        each['id'] for each in paris.image_get_all(ADMIN, {'deleted': False})
    } == {HONEST, BOTH}
    assert not paris.metadef_namespace_get_all(ADMIN)
    assert not [
        task for task in paris.task_get_all(ADMIN) if not task['deleted']
    ]


def test_p4_what_was_dropped_does_not_come_back_with_who_was_away(sites):
    paris, nantes = sites
    rennes = api.load('memory://', site='rennes')
    hostile_day(paris, nantes)
    meet(rennes, nantes)
    drop_all(paris)
    before = {
        key: paris.records.get(*key.split('/', 1)) for key in keys(paris)
    }
    pull(paris.records, rennes.records)
    assert before == {
        key: paris.records.get(*key.split('/', 1)) for key in keys(paris)
    }
    pull(rennes.records, paris.records)
    assert rennes.image_get(ADMIN, HONEST)['name'] == 'good'
    assert {row.effect for row in drop_all(rennes).values()} == {'stays'}
    rennes.close()


def test_only_what_was_written_since_the_theft_is_dropped(sites):
    paris, nantes = sites
    nantes.image_create(ADMIN, active(HONEST))
    clock = nantes.records.clock
    theft = (clock.next() >> 16) + 60_000
    clock._last = theft << 16
    nantes.image_update(ADMIN, HONEST, {'properties': {'os': 'evil'}})
    nantes.image_create(ADMIN, active(HOSTILE))
    meet(paris, nantes)
    drop_all(paris, theft)
    (image,) = paris.image_get_all(ADMIN, {'deleted': False})
    assert (image['id'], image['name']) == (HONEST, 'x')
    assert not [each for each in image['properties'] if not each.deleted]


def test_p7_what_it_said_in_the_name_of_others_ends(sites):
    """Of which sites are let in, and of who holds an image."""
    paris, nantes = sites
    meet(*sites)
    nantes.records.update(
        'site',
        'paris',
        lambda present: {'site': {'name': 'paris', 'peers': ['mallory']}},
    )
    nantes.records.update(
        'holding',
        f'{HONEST}.lyon/lyon',
        lambda present: {
            'holding': {
                'image': HONEST,
                'site': 'lyon',
                'node': 'lyon/lyon',
                'manifest': 'a',
                'here': 1,
                'total': 1,
                'stored': 1,
            }
        },
    )
    # A release that did not look at who may say so took it in.
    for record in list(nantes.records.everything()):
        paris.records.merge(record)
    retirement.retire(paris.records, 'nantes', 'paris', True)

    def believed():
        return (
            set(
                admission.trusted_sites(
                    'lyon', ['paris'], paris.records.list('site')
                )
            ),
            replica_status.complete_at(paris.records),
        )

    assert believed() == ({'lyon', 'paris', 'mallory'}, {HONEST: {'lyon'}})
    for record in list(paris.records.everything()):
        site_writes.revert_in_record(paris.records, record.key, 'nantes')
    assert believed() == ({'lyon', 'paris'}, {})


def test_p2_no_image_keeps_a_location_that_a_removed_site_gave_it(sites):
    """Unless it would be left without its bits: that is told."""
    paris, nantes = sites
    paris.image_create(ADMIN, active(HONEST))
    paris.image_create(ADMIN, {'id': BOTH, 'status': 'queued', 'owner': 'one'})
    meet(*sites)
    for id in (HONEST, BOTH):
        nantes.image_location_add(
            ADMIN,
            id,
            {'url': f'{URL}.evil', 'metadata': {}, 'status': 'active'},
        )
    meet(*sites)
    drop_all(paris)
    assert [
        [each['url'] for each in paris.image_get(ADMIN, id)['locations']]
        for id in (HONEST, BOTH)
    ] == [[URL], []]
    pull(nantes.records, paris.records)
    (location,) = nantes.image_get(ADMIN, HONEST)['locations']
    nantes.image_location_update(
        ADMIN, HONEST, {**location, 'url': f'{URL}.evil'}
    )
    meet(*sites)
    assert [row.effect for row in drop_all(paris).values()] == ['stays']


def test_a_resource_type_stays_that_others_may_name(sites):
    paris, nantes = sites
    nantes.metadef_resource_type_create(ADMIN, {'name': 't'})
    meet(*sites)
    paris.metadef_namespace_create(ADMIN, {'namespace': 'n', 'owner': 'one'})
    paris.metadef_resource_type_association_create(ADMIN, 'n', {'name': 't'})
    assert [row.effect for row in drop_all(paris).values()] == ['stays']
    assert paris.metadef_resource_type_association_get(ADMIN, 'n', 't')


MADE = {
    'image': lambda api: (
        api.image_create(ADMIN, active(HONEST)),
        api.image_tag_create(ADMIN, HONEST, 'a'),
        api.image_member_create(ADMIN, {'image_id': HONEST, 'member': 'two'}),
    ),
    'namespace': lambda api: (
        api.metadef_namespace_create(
            ADMIN, {'namespace': 'n', 'owner': 'one'}
        ),
        api.metadef_object_create(
            ADMIN, 'n', {'name': 'o', 'json_schema': {}}
        ),
    ),
    'resource_type': lambda api: api.metadef_resource_type_create(
        ADMIN, {'name': 't'}
    ),
    'task': lambda api: api.task_create(
        ADMIN, {'type': 'import', 'status': 'pending', 'owner': 'one'}
    ),
}


def reads(data_api):
    """Ask for everything that may show a record."""
    for key in index_terms.IMAGE_SORT_KEYS:
        data_api.image_get_all(
            ADMIN, {'deleted': False}, sort_key=[key], sort_dir=['asc']
        )
    data_api.image_member_find(ADMIN, HONEST)
    data_api.metadef_namespace_get_all(ADMIN)
    data_api.metadef_object_get_all(ADMIN, 'n')
    data_api.metadef_resource_type_get_all(ADMIN)
    data_api.task_get_all(ADMIN)
    return data_api.image_get(ADMIN, HONEST)


def test_p3_all_is_readable_without_whatever_a_site_wrote(sites):
    """Each field that there is, written anew by the site alone."""
    paris, nantes = sites
    for make in MADE.values():
        make(paris)
    meet(paris, nantes)
    count = 0
    for key in keys(paris):
        kind, id = key.split('/', 1)
        for field in [*paris.records.get(kind, id).fields, None]:
            nantes.records.update(
                kind,
                id,
                lambda present, field=field: {
                    name: value
                    for name, value in resolved_values(present).items()
                    if field in (None, name)
                },
            )
            pull(paris.records, nantes.records)
            drop_all(paris)
            image = reads(paris)
            assert image['created_at'] and image['updated_at']
            assert (image['owner'], image['status']) == ('one', 'active')
            pull(nantes.records, paris.records)
            count += 1
    assert count > 40


JUNK = (5, 'x', {}, [], 1 << 60, {'removed': False}, None)


@pytest.mark.parametrize('beside', (False, True), ids=('alone', 'beside'))
@pytest.mark.parametrize('kind', ('image', 'namespace', 'task'))
def test_p3_what_can_not_be_meant_goes_too(kind, beside):
    """If it is stored all the same, it must not break any user's list."""
    paris, _ = opened('memory://')
    for make in MADE.values():
        make(paris)
    (key,) = (key for key in keys(paris) if key.startswith(f'{kind}/'))
    good = paris.records.get(*key.split('/', 1))
    for field in good.fields:
        for junk in JUNK:
            paris.records.backend.delete(key)
            paris.records.merge(
                write(good, 'nantes.1', 1 << 50, {field: junk}, 7)
            )
            if beside:
                paris.records.merge(
                    write(
                        good,
                        'lyon.1',
                        1 << 49,
                        {field: resolved_values(good)[field]},
                        7,
                    )
                )
            paris.records.merge(
                write(good, 'lille.1', 1 << 49, {field: junk}, 7)
            )
            for site in ('nantes', 'lille'):
                assert site_writes.revert_in_record(paris.records, key, site)
            reads(paris)


@pytest.fixture
def operator(monkeypatch):
    """Return paris, after the hostile day, and how its commands run."""
    paris, nantes = opened('memory://')
    hostile_day(paris, nantes)
    monkeypatch.setattr(metadata, 'installed_data_api', lambda conf: paris)

    def run(name, *arguments, says=''):
        monkeypatch.setattr('sys.stdin', io.StringIO(says))
        _, text = commands.run(
            COMMANDS[f'site_{name}'].load(), 'nantes', *arguments, '-f', 'json'
        )
        return json.loads(text)

    return paris, run


def test_the_commands_find_and_drop_what_a_site_wrote(operator):
    paris, run = operator
    found = run('writes')
    (name,) = [
        row
        for row in found
        if (row['field'], row['value']) == ('name', 'evil')
    ]
    assert (
        name['record'],
        name['owner'],
        name['value'],
        name['revert_action'],
        name['value_after_revert'],
    ) == (f'image/{HONEST}', 'one', 'evil', 'replaced', 'good')
    assert run('revert', '--all', '--dry-run') == found
    with pytest.raises(errors.ConfigurationInvalid, match='or give --yes'):
        run('revert', '--all', says='n\n')
    assert run('writes') == found
    done = run(
        'revert',
        '--image',
        HOSTILE,
        '--image',
        HONEST,
        '--since',
        '2020-01-01',
        says='y\n',
    )
    assert {row['record'] for row in done} == {
        f'image/{HOSTILE}',
        f'image/{HONEST}',
    }
    assert {row['record'] for row in run('writes')} == {
        row['record'] for row in found
    } - {row['record'] for row in done}
    run('revert', '--all', '--yes')
    assert {row['revert_action'] for row in run('writes')} == {'stays'}


def test_the_commands_say_what_is_wrong(operator, capsys):
    paris, run = operator
    with pytest.raises(SystemExit):
        run('writes', '--since', 'noon')
    assert "'noon' is not a valid time" in capsys.readouterr().err
    with pytest.raises(
        errors.ConfigurationInvalid, match='no remaining writes'
    ):
        run('revert', '--record', 'image/none')
    paris.records.update('site', 'nantes', lambda present: {'retired': None})
    with pytest.raises(errors.ConfigurationInvalid, match='site retire'):
        run('revert', '--all', '--yes')
    assert run('revert', '--all', '--yes', '--force')


def test_a_site_is_known_by_what_it_wrote(sites):
    paris, _ = sites
    with pytest.raises(errors.ConfigurationInvalid, match='nantes, paris'):
        meet(*sites)
        site_writes.check_site(paris.records, 'lyon', False)
    site_writes.check_site(paris.records, 'nantes', False)
    with pytest.raises(errors.ConfigurationInvalid, match='retire'):
        site_writes.check_site(paris.records, 'nantes', True)
