# SPDX-License-Identifier: Apache-2.0
"""Cycles of adding and removing fields do not grow a record.

A field tombstone is collected once no concurrent write can arrive.
"""

import pytest
import webob.exc

from glance_geo.core.records import collisions, limits
from glance_geo.replication.sync import gc
from tests.support.attacks import greedy
from tests.support.attacks.greedy import (
    GREEDY,
    NAMESPACE,
    SITES,
    Greedy,
    bound,
    equal,
    patch,
    settle,
    size,
)
from tests.support.records.large_records import import_lock, member

pytestmark = pytest.mark.hostile


def _new_member(tenant, n):
    member = tenant.api.image_member_create(
        tenant.user, {'image_id': tenant.id, 'member': f'm{n}'}
    )
    tenant.api.image_member_delete(tenant.user, member['id'])


def _location(tenant, n):
    tenant.api.image_location_add(
        tenant.user,
        tenant.id,
        {'url': f'http://x/{n}', 'metadata': {'n': n}, 'status': 'active'},
    )
    (location,) = tenant.api.image_get(tenant.user, tenant.id)['locations']
    tenant.api.image_location_delete(
        tenant.user, tenant.id, location['id'], 'deleted'
    )


def _properties(tenant, n):
    patch(tenant.site, tenant.id, {f'p{n}': 'x' * 200})
    patch(tenant.site, tenant.id, {})


def _tags(tenant, n):
    tenant.api.image_tag_create(tenant.user, tenant.id, f't{n}')
    tenant.api.image_tag_set_all(tenant.user, tenant.id, [f'a{n}', f'b{n}'])
    tenant.api.image_tag_set_all(tenant.user, tenant.id, [])


def _definition(tenant, n):
    tenant.api.metadef_object_create(
        tenant.user, NAMESPACE, {'name': f'o{n}', 'json_schema': {}}
    )
    tenant.api.metadef_object_delete(tenant.user, NAMESPACE, f'o{n}')
    tenant.api.metadef_property_create(
        tenant.user, NAMESPACE, {'name': f'p{n}', 'json_schema': {}}
    )
    tenant.api.metadef_property_delete(tenant.user, NAMESPACE, f'p{n}')


def _labels(tenant, n):
    tenant.api.metadef_tag_create_tags(
        tenant.user, NAMESPACE, [{'name': f'{n}-{m}'} for m in range(10)]
    )
    tenant.api.metadef_tag_delete_namespace_content(tenant.user, NAMESPACE)


def _namespace(tenant, n):
    tenant.api.metadef_namespace_delete(tenant.user, NAMESPACE)
    tenant.api.metadef_namespace_create(
        tenant.user,
        {'namespace': NAMESPACE, 'visibility': 'private', 'owner': GREEDY},
    )


CYCLES = {
    'members': member,
    'new members': _new_member,
    'locations': _location,
    'import locks': import_lock,
    'properties': _properties,
    'tags': _tags,
    'definitions': _definition,
    'labels': _labels,
    'namespaces': _namespace,
}


@pytest.mark.parametrize('circle', CYCLES.values(), ids=CYCLES)
def test_p4_add_remove_cycles_do_not_grow_a_record(circle):
    with greedy.running() as world:
        tenant = Greedy(world.sites['paris'])
        world.meet(2)
        sizes = []
        for turn in range(4):
            for n in range(2):
                for site in world.sites.values():
                    tenant.site, tenant.api = site, site.api
                    for step in range(3):
                        circle(tenant, f'{turn}-{n}{step}-{site.site}')
                    world.meet()
            settle(world, 2)
            sizes.append(
                [
                    max(size(site, *key) for site in world.sites.values())
                    for key in (('image', tenant.id), ('namespace', NAMESPACE))
                ]
            )
            assert equal(world)
        assert max(sizes[-1]) < 3000
        assert sizes[-1][0] <= sizes[-2][0] + 10
        # Only a bounded part of a namespace's lineage is kept.
        assert all(
            len(
                collisions.lineage_of(site.records.get('namespace', NAMESPACE))
            )
            <= 60
            for site in world.sites.values()
        )


def test_p4_add_remove_cycles_are_bounded_during_a_partition():
    """Field tombstones are collected only after the partition heals."""
    with greedy.running() as world:
        tenant = Greedy(world.sites['paris'])
        for site in world.sites.values():
            bound(site, limits.MetadataLimits(1000, 8000, 0))
        world.meet(2)
        world.cuts = {
            (a, b)
            for a in SITES
            for b in SITES
            if a != b and 'nantes' in (a, b)
        }
        with pytest.raises(
            webob.exc.HTTPRequestEntityTooLarge, match='has reached every site'
        ):
            for n in range(1000):
                _new_member(tenant, n)
        settle(world, 2)
        assert any(
            name.startswith('member:')
            for name in tenant.site.records.get('image', tenant.id).fields
        )
        world.cuts = set()
        settle(world, 2)
        assert not any(
            name.startswith(('member:', 'mstatus:'))
            for site in world.sites.values()
            for name in site.records.get('image', tenant.id).fields
        )
        _new_member(tenant, 'again')


def test_p4_field_tombstone_gc_waits_for_concurrent_writes():
    """A member is updated at a site that has not seen its removal. The removal
    wins, also after garbage collection.
    """
    with greedy.running() as world:
        tenant = Greedy(world.sites['paris'])
        me = tenant.user
        paris, rennes, nantes = world.sites.values()
        tenant.api.image_member_create(
            me, {'image_id': tenant.id, 'member': 'm'}
        )
        patch(paris, tenant.id, {'kept': 'old', 'gone': 'old'})
        world.meet(2)
        # Write at rennes, without replicating to paris.
        world.cuts = {('paris', 'rennes'), ('nantes', 'rennes')}
        (there,) = rennes.api.image_member_find(me, tenant.id)
        rennes.api.image_member_update(me, there['id'], {'can_share': True})
        patch(rennes, tenant.id, {'kept': 'new', 'gone': 'old'})
        (here,) = paris.api.image_member_find(me, tenant.id)
        paris.api.image_member_delete(me, here['id'])
        patch(paris, tenant.id, {})
        # Rennes acknowledges the removal before paris pulls its writes.
        world.pull('rennes', 'paris')
        world.pull('nantes', 'paris')
        for site in (rennes, nantes):
            round_state = site.records.rounds.join_round(
                paris.records.rounds.join_round(None, begin=True)
            )
            paris.records.rounds.join_round(round_state)
        gc.collect_field_tombstones(paris.records, 'paris', SITES)
        world.cuts = set()
        settle(world)
        for site in world.sites.values():
            assert not site.api.image_member_find(me, tenant.id)
            properties = {
                p['name']: p['value']
                for p in site.api.image_get(me, tenant.id)['properties']
                if not p['deleted'] and p['name'] != 'os_geo_conflicts'
            }
            assert properties == {'kept': 'new'}
        assert equal(world)
