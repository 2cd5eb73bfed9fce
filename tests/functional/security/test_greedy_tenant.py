# SPDX-License-Identifier: Apache-2.0
"""Abuse of the API by a project member.

Other projects and the sync keep working within the limits stated in
doc/source/security.rst.
"""

import copy
import random

import pytest
import webob.exc

from glance_geo.core.records import codec, limits, resolution
from glance_geo.core.records.quarantine import PRUNED
from glance_geo.core.records.resolution import conflicts, resolved_values
from glance_geo.db import api
from glance_geo.db.calls import rows
from glance_geo.db.migration import read_only
from glance_geo.operations import quarantine
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import gc
from tests.support.attacks import greedy
from tests.support.attacks.greedy import (
    GREEDY,
    MODEST,
    NAMESPACE,
    SITES,
    Greedy,
    bound,
    create,
    equal,
    patch,
    settle,
    size,
    unbounded,
)
from tests.support.harness.tiers import variants
from tests.support.records.large_records import import_lock, member
from tests.support.records.metadata_sites import user
from tests.support.records.stored_records import digest_of

pytestmark = pytest.mark.hostile

MIB = limits.MIB


# -- write limits -------------------------------------------------------------
BULK = {
    'one value': lambda it: patch(it.site, it.id, {'p': 'x' * 17 * MIB}),
    'many values': lambda it: patch(
        it.site, it.id, {f'p{n}': 'x' * 45_000 for n in range(40)}
    ),
    'many small values': lambda it: patch(
        it.site, it.id, {f'p{n}': 'x' * 500 for n in range(4000)}
    ),
    'a long name': lambda it: patch(it.site, it.id, {'n' * MIB: 'x'}),
    'tags': lambda it: it.api.image_tag_set_all(
        it.user, it.id, [f'{n:0200}' for n in range(6000)]
    ),
    'a tag': lambda it: it.api.image_tag_create(it.user, it.id, 't' * MIB),
    'a location': lambda it: it.api.image_location_add(
        it.user,
        it.id,
        {'url': 'http://x/' + 'x' * MIB, 'metadata': {}, 'status': 'active'},
    ),
    'what a location says': lambda it: it.api.image_location_add(
        it.user,
        it.id,
        {'url': 'http://x/', 'status': 'active', 'metadata': {'x': 'x' * MIB}},
    ),
    'a member': lambda it: it.api.image_member_create(
        it.user, {'image_id': it.id, 'member': 'm' * MIB}
    ),
    'a new image': lambda it: create(it.site, properties={'p': 'x' * MIB}),
    'a namespace': lambda it: it.api.metadef_namespace_create(
        it.user,
        {
            'namespace': 'M',
            'visibility': 'private',
            'owner': GREEDY,
            'description': 'x' * MIB,
        },
    ),
    'a definition': lambda it: it.api.metadef_object_create(
        it.user, NAMESPACE, {'name': 'o', 'json_schema': {'x': 'x' * MIB}}
    ),
    'labels': lambda it: it.api.metadef_tag_create_tags(
        it.user, NAMESPACE, [{'name': f'{n:080}'} for n in range(8000)]
    ),
    'a task': lambda it: it.api.task_create(
        it.user,
        {
            'type': 'import',
            'status': 'pending',
            'owner': GREEDY,
            'input': {'x': 'x' * MIB},
        },
    ),
}


@pytest.mark.parametrize('bulk', BULK.values(), ids=BULK)
def test_p4_excess_is_refused_with_413_and_the_sync_continues(bulk):
    with greedy.running() as world:
        paris = world.sites['paris']
        tenant = Greedy(paris)
        with pytest.raises(webob.exc.HTTPRequestEntityTooLarge) as refused:
            bulk(tenant)
        assert 'at most' in refused.value.explanation
        assert len(refused.value.explanation) < 400
        assert all(
            len(codec.encode(record)) <= limits.MetadataLimits().record
            for record in paris.records.everything()
        )
        modest = create(paris, MODEST)
        world.meet()
        assert world.sites['nantes'].records.get('image', modest)
        assert equal(world)


@pytest.mark.parametrize('name_length', [1, 100_000])
def test_value_limit_includes_the_property_name(name_length):
    with greedy.running() as world:
        site = world.sites['paris']
        bound(site, limits.MetadataLimits(200, 100_000, 0))
        id = create(site)
        patch(site, id, {'p': 'x' * 100})
        with pytest.raises(
            webob.exc.HTTPRequestEntityTooLarge, match='property q+.* 200'
        ):
            patch(site, id, {'p': 'x' * 100, 'q' * name_length: 'x' * 200})


def test_project_limit_does_not_affect_other_projects():
    """Tombstones are limited, or create-delete cycles would fill the disk."""
    with greedy.running() as world:
        site = world.sites['paris']
        bound(site, limits.MetadataLimits(10_000, 20_000, 50_000, 100_000))
        made = 0
        with pytest.raises(
            webob.exc.HTTPRequestEntityTooLarge,
            match='project greedy has .* deleted metadata .* at most 100000',
        ):
            for _ in range(100):
                id = create(site, properties={'p': 'x' * 5000})
                site.api.image_destroy(user(GREEDY), id)
                made += 1
        assert 10 < made < 20
        with pytest.raises(webob.exc.HTTPRequestEntityTooLarge):
            site.api.metadef_namespace_create(
                user(GREEDY),
                {
                    'namespace': 'M',
                    'visibility': 'private',
                    'owner': GREEDY,
                    'description': 'x' * 5000,
                },
            )
        with pytest.raises(webob.exc.HTTPRequestEntityTooLarge):
            site.api.task_create(
                user(GREEDY),
                {
                    'type': 'import',
                    'status': 'pending',
                    'owner': GREEDY,
                    'input': {'x': 'x' * 5000},
                },
            )
        modest = create(site, MODEST, properties={'p': 'x' * 5000})
        patch(site, modest, {'p': 'y' * 5000}, MODEST)
        # Collecting the tombstones frees the quota.
        settle(world)
        bound(site, limits.MetadataLimits(10_000, 20_000, 50_000, 100_000))
        create(site, properties={'p': 'x' * 5000})


def test_writes_at_other_sites_count_towards_the_limit():
    with greedy.running() as world:
        for name in SITES:
            create(world.sites[name], properties={'p': 'x' * 9000})
        world.meet()
        for site in world.sites.values():
            bound(site, limits.MetadataLimits(10_000, 20_000, 30_000))
            with pytest.raises(webob.exc.HTTPRequestEntityTooLarge):
                create(site, properties={'p': 'x' * 9000})


def test_updates_and_deletions_work_at_every_limit():
    with greedy.running() as world:
        site, me = world.sites['paris'], user(GREEDY)
        id = create(site, properties={f'p{n}': 'x' * 100 for n in range(50)})
        site.api.image_tag_set_all(me, id, ['red'])
        site.api.image_member_create(me, {'image_id': id, 'member': MODEST})
        site.api.image_location_add(
            me, id, {'url': 'http://x/', 'metadata': {}, 'status': 'active'}
        )
        bound(site, limits.MetadataLimits(10, 1, 1))
        with pytest.raises(webob.exc.HTTPRequestEntityTooLarge):
            create(site)
        site.api.image_update(me, id, {'status': 'active'})
        site.api.image_tag_delete(me, id, 'red')
        (member,) = site.api.image_member_find(me, id)
        site.api.image_member_delete(me, member['id'])
        (location,) = site.api.image_get(me, id)['locations']
        site.api.image_location_delete(me, id, location['id'], 'deleted')
        patch(site, id, {})
        site.api.image_update(me, id, {'status': 'deleted'}, purge_props=True)
        site.api.image_destroy(me, id)


# -- many sites at once -------------------------------------------------------
@pytest.fixture
def scaled(monkeypatch):
    """Divide the record size limits by 16 to keep the tests fast."""
    monkeypatch.setattr(
        framing, 'RECORD_MAXIMUM', framing.RECORD_MAXIMUM // 16
    )
    monkeypatch.setattr(
        codec, 'MAX_RECORD_BYTES', codec.MAX_RECORD_BYTES // 16
    )


def test_p4_oversized_merge_is_pruned_into_quarantine(scaled):
    names = ('paris', 'rennes', 'nantes', 'lyon', 'lille')
    with greedy.running(names=names) as world:
        id = create(world.sites['paris'])
        world.meet(2)
        values = {f'p{n}': 'x' * 3750 for n in range(16)}
        for name, site in world.sites.items():
            patch(
                site,
                id,
                {field: name + value for field, value in values.items()},
            )
        world.meet(2)
        modest = create(world.sites['lille'], MODEST)
        big = world.sites['paris'].records.get('image', id)
        assert len(codec.encode(big)) > codec.MAX_RECORD_BYTES
        assert len(conflicts(big)) == 16
        assert world.sites['nantes'].records.large == {f'image/{id}'}
        before = resolved_values(big)
        # Every listing includes this text, so it is truncated.
        assert len(rows.conflicts_text(big)) < 40_000
        settle(world)
        for site in world.sites.values():
            small = site.records.get('image', id)
            assert len(codec.encode(small)) <= codec.MAX_RECORD_BYTES
            assert {
                name: value
                for name, value in resolved_values(small).items()
                if name.startswith('prop:')
            } == {
                name: value
                for name, value in before.items()
                if name.startswith('prop:')
            }
            assert site.records.get('image', modest)
        assert equal(world)
        # The home site pruned the siblings and keeps them in quarantine.
        pruned = list(world.sites['paris'].records.quarantine.pending())
        assert [entry.kind for entry in pruned] == [PRUNED]
        assert 'were pruned' in pruned[0].reason
        settled = quarantine.record_of(pruned[0])
        assert all(len(settled.fields[name]) == 5 for name in settled.fields)
        assert settled.fields
        assert not list(world.sites['lille'].records.quarantine.pending())


def test_quarantine_of_pruned_siblings_is_bounded(monkeypatch):
    from glance_geo.db.records import quarantine

    monkeypatch.setattr(quarantine, '_MAX_PRUNED_ENTRIES', 3)
    with greedy.running() as world:
        records = world.sites['paris'].records
        for n in range(10):
            world.tick()
            records.quarantine.add_pruned(f'image/{n}', 'why', b'x')
        assert len(list(records.quarantine.pending())) == 3
        assert any(
            entry.key == 'image/9' for entry in records.quarantine.pending()
        )


PART = MIB // 16
OVERSIZED = {
    'one value': [{'p': 'x' * 17 * PART}],
    'many values': [{f'p{n}': 'x' * 28_000 for n in range(40)}],
    'a conflict': [{'p': 'x' * 9 * PART}, {'p': 'y' * 9 * PART}],
    'two conflicts': [
        {'p': 'x' * 9 * PART, 'q': 'x' * 6 * PART},
        {'p': 'y' * 9 * PART, 'r': 'x' * 6 * PART},
    ],
}


@pytest.mark.parametrize('given', OVERSIZED.values(), ids=OVERSIZED)
@pytest.mark.parametrize('deleted', [False, True], ids=['kept', 'deleted'])
def test_p4_oversized_record_does_not_block_sync(given, deleted, scaled):
    """Merging concurrent writes can produce such a record."""
    with greedy.running() as world:
        id = create(world.sites['paris'])
        world.meet(2)
        for site, properties in zip(world.sites.values(), given, strict=False):
            with unbounded(site):
                patch(site, id, properties)
        modest = [create(site, MODEST) for site in world.sites.values()]
        world.meet(2)
        for site in world.sites.values():
            assert all(site.records.get('image', each) for each in modest)
        if deleted:
            world.sites['paris'].api.image_update(
                user(GREEDY), id, {'status': 'deleted'}, purge_props=True
            )
            world.sites['paris'].api.image_destroy(user(GREEDY), id)
        settle(world)
        assert equal(world)
        vectors = [
            site.records.replication.vector() for site in world.sites.values()
        ]
        for record in world.sites['paris'].records.everything():
            # Values without conflicts stay if the record can be sent.
            assert len(codec.encode(record)) <= framing.RECORD_MAXIMUM
            for vector in vectors:  # nothing is sent again and again
                assert all(
                    number <= vector.get(name, 0)
                    for name, number in record.seen.items()
                )
        if not deleted:
            pruned = [
                entry
                for site in world.sites.values()
                for entry in site.records.quarantine.pending()
                if entry.kind == PRUNED
            ]
            assert pruned and all(
                quarantine.record_of(entry) for entry in pruned
            )


def test_p4_sites_with_unsendable_records_converge(rng, scaled):
    """Another site prunes the record when the home is partitioned away."""
    with greedy.running() as world:
        id = create(world.sites['paris'])
        world.meet(2)
        world.cuts = {
            (a, b) for a in SITES for b in SITES if 'paris' in (a, b)
        }
        for name in ('rennes', 'nantes'):
            with unbounded(world.sites[name]):
                patch(world.sites[name], id, {'p': name * 2 * PART})
        sites = [world.sites[name] for name in ('rennes', 'nantes')]
        for _ in range(200):
            world.meet(2)
            for site in sites:
                # Computing digests makes the agent notice oversized records.
                assert digest_of(site.records)
                gc.prune_siblings(site.records, site.site, SITES, rng)
            held = [size(site, 'image', id) for site in sites]
            if (
                max(held) <= framing.RECORD_MAXIMUM
                and len({digest_of(site.records) for site in sites}) == 1
            ):
                break
        else:
            raise AssertionError(f'still {held} bytes')


def test_p4_pruning_a_deleted_image_is_not_a_conflict(scaled):
    """Otherwise the image data would stay in the trash."""
    with greedy.running() as world:
        site = world.sites['paris']
        id = create(site)
        with unbounded(site):
            patch(site, id, {'p': 'x' * 17 * PART})
        site.api.image_update(
            user(GREEDY), id, {'status': 'deleted'}, purge_props=True
        )
        site.api.image_destroy(user(GREEDY), id)
        assert digest_of(site.records)
        assert (
            gc.prune_siblings(site.records, 'paris', SITES, random.Random())
            == 1
        )
        left = site.records.get('image', id)
        assert len(codec.encode(left)) < PART
        assert resolution.conflicting_deletion_time(left) is None


def test_an_oversized_record_is_read_by_commands_too(tmp_path):
    made = api.load(f'sqlite:///{tmp_path}/a.db', limits=greedy.UNBOUNDED)
    made.image_create(
        user(GREEDY),
        {
            'id': 'i',
            'status': 'queued',
            'owner': GREEDY,
            'properties': {'p': 'x' * 5 * MIB},
        },
    )
    made.close()
    reader = read_only.open_reader(f'sqlite:///{tmp_path}/a.db', 'local')
    assert 'image/i' in {record.key for record in reader.everything()}
    assert not reader.unreadable
    reader.backend.close()


# -- generated ----------------------------------------------------------------
def _random_operation(tenant, rng, n):
    """Return a random abusive operation."""
    length = rng.choice((1, 100, 5000, 70_000, MIB, 5 * MIB))
    many = rng.choice((1, 10, 100, 1000))
    value = rng.choice('xyz') * length
    id = rng.choice(tenant.images)
    return rng.choice(
        (
            lambda: tenant.images.append(create(tenant.site)),
            lambda: patch(tenant.site, id, {f'p{n}': value}),
            lambda: patch(
                tenant.site, id, {f'p{m}': value for m in range(many)}
            ),
            lambda: patch(tenant.site, id, {}),
            lambda: patch(tenant.site, id, {'geo_policy': value[:100]}),
            lambda: tenant.api.image_tag_create(tenant.user, id, value),
            lambda: tenant.api.image_tag_set_all(
                tenant.user, id, [f'{m}{value[:200]}' for m in range(many)]
            ),
            lambda: tenant.api.image_tag_set_all(tenant.user, id, []),
            lambda: [
                tenant.api.image_member_create(
                    tenant.user,
                    {'image_id': id, 'member': f'{m}{value[:200]}'},
                )
                for m in range(min(many, 100))
            ],
            lambda: [
                tenant.api.image_member_delete(tenant.user, each['id'])
                for each in tenant.api.image_member_find(tenant.user, id)
            ],
            lambda: tenant.api.image_location_add(
                tenant.user,
                id,
                {
                    'url': f'http://{n}/{value}',
                    'metadata': {},
                    'status': 'active',
                },
            ),
            lambda: tenant.api.image_destroy(tenant.user, id),
            lambda: tenant.api.metadef_namespace_create(
                tenant.user,
                {
                    'namespace': f'n{n}',
                    'visibility': 'private',
                    'owner': GREEDY,
                    'description': value,
                },
            ),
            lambda: tenant.api.metadef_tag_create_tags(
                tenant.user,
                NAMESPACE,
                [{'name': f'{n}-{m}'} for m in range(many)],
                can_append=True,
            ),
            lambda: tenant.api.metadef_object_create(
                tenant.user,
                NAMESPACE,
                {'name': f'o{n}', 'json_schema': {'x': value}},
            ),
            lambda: tenant.api.task_create(
                tenant.user,
                {
                    'type': 'import',
                    'status': 'pending',
                    'owner': GREEDY,
                    'input': {'x': value},
                },
            ),
            lambda: member(tenant, n),
            lambda: import_lock(tenant, n),
        )
    )


def _run_greedy_workload(seed, steps):
    rng = random.Random(seed)
    given = limits.MetadataLimits(project=3 * MIB)
    with greedy.running(seed) as world:
        first = Greedy(world.sites['paris'])
        first.images = [first.id]
        world.meet(2)
        tenants = {}
        for name, site in world.sites.items():
            bound(site, given)
            tenants[name] = tenant = copy.copy(first)
            tenant.site, tenant.api = site, site.api
        modest = []
        for n in range(steps):
            tenant = tenants[rng.choice(SITES)]
            try:
                _random_operation(tenant, rng, n)()
            except greedy.REFUSED:
                pass  # no other error is allowed
            if not rng.randrange(4):
                modest.append(create(tenant.site, MODEST, name=f'theirs {n}'))
                patch(tenant.site, modest[-1], {'os': 'linux'}, MODEST)
            if not rng.randrange(8):
                world.pull(*rng.sample(SITES, 2))
            if not rng.randrange(16):
                world.forget(rng.choice(SITES))
            world.tick()
        settle(world)
        assert equal(world)
        for site in world.sites.values():
            for id in modest:
                image = site.api.image_get(user(MODEST), id)
                assert [p['value'] for p in image['properties']] == ['linux']
            sizes = [
                len(codec.encode(record))
                for record in site.records.everything()
            ]
            assert max(sizes) <= codec.MAX_RECORD_BYTES
            # Each site may reach the limit before it sees the others' writes.
            assert sum(sizes) <= len(SITES) * given.project + MIB
            assert not list(site.records.quarantine.pending(1)) or all(
                entry.kind == PRUNED
                for entry in site.records.quarantine.pending()
            )


@pytest.mark.parametrize('seed', variants(range(3), [1]))
def test_p4_random_greedy_workload(seed):
    _run_greedy_workload(seed, 20)


@pytest.mark.long
def test_p4_many_random_greedy_workloads(rng):
    for _ in range(5):  # minutes each
        _run_greedy_workload(rng.getrandbits(32), 300)


def test_p6_a_greedy_writer_does_not_delay_other_projects(make_cloud):
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    tenant = paris.images.of(GREEDY)
    for here, there in (paris, rennes), (rennes, paris):
        for _ in range(20):
            tenant.delete(tenant.create(a='x' * 60_000))
        image = here.images.of(MODEST).create()
        cloud.sleep(2)
        assert image in there.images.of(MODEST).list()
