# SPDX-License-Identifier: Apache-2.0
"""The writes of a retired site are listed, and reverted at every site."""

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
from glance_geo.replication.cluster import retirement, trust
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


def open_sites(url):
    """Return the data APIs of paris, with metadata at ``url``, and of the
    hostile site nantes, which shares the backend if one cluster serves all
    sites.
    """
    apis = [
        api.load(url, site='paris'),
        api.load(
            url if url.startswith('riak') else 'memory://', site='nantes'
        ),
    ]
    for data_api in apis:
        site = data_api.records.site
        data_api.records.update(
            'site',
            site,
            lambda present, site=site: {
                'site': {'name': site, 'peers': ['paris', 'nantes']}
            },
        )
    return apis


@pytest.fixture(params=('memory', 'sqlite', 'redis', 'riak'))
def sites(request, tmp_path):
    apis = open_sites(metadata_backends.url(request.param, tmp_path))
    yield apis
    for data_api in apis:
        data_api.close()


def meet(*data_apis):
    for to in data_apis:
        for source in data_apis:
            if to is not source and not source.records.replicates:
                pull(to.records, source.records)


def keys(data_api):
    """Return the keys of the records that users can see."""
    return [
        record.key
        for record in data_api.records.everything()
        if record.kind not in ('site', 'holding')
    ]


def revert_all(data_api, since_ms=0):
    return {
        (row.key, row.field): row
        for key in keys(data_api)
        for row in site_writes.revert_in_record(
            data_api.records, key, 'nantes', since_ms
        )
    }


def simulate_attack(paris, nantes):
    """Let nantes tamper with the records of paris and create its own."""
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


def test_p7_only_the_retired_sites_writes_are_reverted(sites):
    paris, nantes = sites
    simulate_attack(paris, nantes)
    planned = {
        (row.key, row.field): row
        for record in list(paris.records.everything())
        for row in site_writes.find_in_record(record, 'nantes')
    }
    reverted = revert_all(paris)
    assert {place: row.effect for place, row in reverted.items()} == {
        place: row.effect for place, row in planned.items()
    }
    honest_key = f'image/{HONEST}'
    assert (
        planned[honest_key, 'name'].value,
        planned[honest_key, 'name'].new_value,
    ) == ('evil', 'good')
    assert planned[honest_key, 'visibility'].new_value == 'private'
    assert planned[honest_key, 'prop:os'].owner == 'one'
    assert planned[f'image/{DELETED}', 'deletion'].effect == 'stays'
    assert planned[f'image/{HOSTILE}', ALL].effect == 'deleted'
    assert planned['namespace/evil', ALL].effect == 'deleted'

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
        item.name for item in image['properties'] if not item.deleted
    ] == []
    assert [item['url'] for item in image['locations']] == [URL]
    assert paris.image_tag_get_all(ADMIN, HONEST) == ['good']
    assert not paris.image_member_find(ADMIN, HONEST)
    # Another site also wrote to this image, so it stays but becomes private.
    assert paris.image_get(ADMIN, BOTH)['visibility'] == 'private'
    assert paris.image_tag_get_all(ADMIN, BOTH) == ['good']
    assert planned[f'image/{BOTH}', 'owner'].effect == 'stays'
    assert {
        item['id'] for item in paris.image_get_all(ADMIN, {'deleted': False})
    } == {HONEST, BOTH}
    assert not paris.metadef_namespace_get_all(ADMIN)
    assert not [
        task for task in paris.task_get_all(ADMIN) if not task['deleted']
    ]


def test_p4_a_returning_site_does_not_undo_a_revert(sites):
    paris, nantes = sites
    rennes = api.load('memory://', site='rennes')
    simulate_attack(paris, nantes)
    meet(rennes, nantes)
    revert_all(paris)
    before = {
        key: paris.records.get(*key.split('/', 1)) for key in keys(paris)
    }
    pull(paris.records, rennes.records)
    assert before == {
        key: paris.records.get(*key.split('/', 1)) for key in keys(paris)
    }
    pull(rennes.records, paris.records)
    assert rennes.image_get(ADMIN, HONEST)['name'] == 'good'
    assert {row.effect for row in revert_all(rennes).values()} == {'stays'}
    rennes.close()


def test_only_writes_since_the_compromise_are_reverted(sites):
    paris, nantes = sites
    nantes.image_create(ADMIN, active(HONEST))
    clock = nantes.records.clock
    theft = (clock.next() >> 16) + 60_000
    clock._last = theft << 16
    nantes.image_update(ADMIN, HONEST, {'properties': {'os': 'evil'}})
    nantes.image_create(ADMIN, active(HOSTILE))
    meet(paris, nantes)
    revert_all(paris, theft)
    (image,) = paris.image_get_all(ADMIN, {'deleted': False})
    assert (image['id'], image['name']) == (HONEST, 'x')
    assert not [item for item in image['properties'] if not item.deleted]


def test_p7_writes_on_behalf_of_other_sites_are_reverted(sites):
    """This covers the peer lists and replica reports of other sites."""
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
    # Merge the records as a release that did not check their author would.
    for record in list(nantes.records.everything()):
        paris.records.merge(record)
    retirement.retire(paris.records, 'nantes', 'paris', True)

    def believed():
        return (
            set(
                trust.trusted_sites(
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
    """If the image would be left without data, the location stays and is
    reported.
    """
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
    revert_all(paris)
    assert [
        [item['url'] for item in paris.image_get(ADMIN, id)['locations']]
        for id in (HONEST, BOTH)
    ] == [[URL], []]
    pull(nantes.records, paris.records)
    (location,) = nantes.image_get(ADMIN, HONEST)['locations']
    nantes.image_location_update(
        ADMIN, HONEST, {**location, 'url': f'{URL}.evil'}
    )
    meet(*sites)
    assert [row.effect for row in revert_all(paris).values()] == ['stays']


def test_a_resource_type_stays_because_others_may_use_it(sites):
    paris, nantes = sites
    nantes.metadef_resource_type_create(ADMIN, {'name': 't'})
    meet(*sites)
    paris.metadef_namespace_create(ADMIN, {'namespace': 'n', 'owner': 'one'})
    paris.metadef_resource_type_association_create(ADMIN, 'n', {'name': 't'})
    assert [row.effect for row in revert_all(paris).values()] == ['stays']
    assert paris.metadef_resource_type_association_get(ADMIN, 'n', 't')


CREATORS = {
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
    """Call every read API that can return a record."""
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


def test_p3_records_stay_readable_after_reverting_any_field(sites):
    """Nantes overwrites each field in turn."""
    paris, nantes = sites
    for make in CREATORS.values():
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
            revert_all(paris)
            image = reads(paris)
            assert image['created_at'] and image['updated_at']
            assert (image['owner'], image['status']) == ('one', 'active')
            pull(nantes.records, paris.records)
            count += 1
    assert count > 40


JUNK = (5, 'x', {}, [], 1 << 60, {'removed': False}, None)


@pytest.mark.parametrize('beside', (False, True), ids=('alone', 'beside'))
@pytest.mark.parametrize('kind', ('image', 'namespace', 'task'))
def test_p3_invalid_values_are_reverted_too(kind, beside):
    """An invalid value that was stored anyway must not break any listing."""
    paris, _ = open_sites('memory://')
    for make in CREATORS.values():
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
    """Return paris after the attack, and a function that runs its commands."""
    paris, nantes = open_sites('memory://')
    simulate_attack(paris, nantes)
    monkeypatch.setattr(metadata, 'installed_data_api', lambda conf: paris)

    def run(name, *arguments, says=''):
        monkeypatch.setattr('sys.stdin', io.StringIO(says))
        _, text = commands.run(
            COMMANDS[f'site_{name}'].load(), 'nantes', *arguments, '-f', 'json'
        )
        return json.loads(text)

    return paris, run


def test_the_commands_list_and_revert_a_sites_writes(operator):
    paris, run = operator
    writes = run('writes')
    (name,) = [
        row
        for row in writes
        if (row['field'], row['value']) == ('name', 'evil')
    ]
    assert (
        name['record'],
        name['owner'],
        name['value'],
        name['revert_action'],
        name['value_after_revert'],
    ) == (f'image/{HONEST}', 'one', 'evil', 'replaced', 'good')
    assert run('revert', '--all', '--dry-run') == writes
    with pytest.raises(errors.ConfigurationInvalid, match='or give --yes'):
        run('revert', '--all', says='n\n')
    assert run('writes') == writes
    reverted = run(
        'revert',
        '--image',
        HOSTILE,
        '--image',
        HONEST,
        '--since',
        '2020-01-01',
        says='y\n',
    )
    assert {row['record'] for row in reverted} == {
        f'image/{HOSTILE}',
        f'image/{HONEST}',
    }
    assert {row['record'] for row in run('writes')} == {
        row['record'] for row in writes
    } - {row['record'] for row in reverted}
    run('revert', '--all', '--yes')
    assert {row['revert_action'] for row in run('writes')} == {'stays'}


def test_the_commands_explain_errors(operator, capsys):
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


def test_a_site_is_recognized_by_its_writes(sites):
    paris, _ = sites
    with pytest.raises(errors.ConfigurationInvalid, match='nantes, paris'):
        meet(*sites)
        site_writes.check_site(paris.records, 'lyon', False)
    site_writes.check_site(paris.records, 'nantes', False)
    with pytest.raises(errors.ConfigurationInvalid, match='retire'):
        site_writes.check_site(paris.records, 'nantes', True)
