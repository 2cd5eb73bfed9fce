# SPDX-License-Identifier: Apache-2.0
"""Adding and removing in circles does not grow a record; what tells of a
removal goes once nobody can meet it any more."""

import pytest
import webob.exc

from glance_geo.core.records import collisions, limits
from glance_geo.replication.sync import record_compaction
from tests.hostile import greedy
from tests.hostile.greedy import (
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
from tests.support.large_records import import_lock, member


def _new_member(it, n):
    member = it.api.image_member_create(
        it.user, {'image_id': it.id, 'member': f'm{n}'}
    )
    it.api.image_member_delete(it.user, member['id'])


def _location(it, n):
    it.api.image_location_add(
        it.user,
        it.id,
        {'url': f'http://x/{n}', 'metadata': {'n': n}, 'status': 'active'},
    )
    (location,) = it.api.image_get(it.user, it.id)['locations']
    it.api.image_location_delete(it.user, it.id, location['id'], 'deleted')


def _properties(it, n):
    patch(it.site, it.id, {f'p{n}': 'x' * 200})
    patch(it.site, it.id, {})


def _tags(it, n):
    it.api.image_tag_create(it.user, it.id, f't{n}')
    it.api.image_tag_set_all(it.user, it.id, [f'a{n}', f'b{n}'])
    it.api.image_tag_set_all(it.user, it.id, [])


def _definition(it, n):
    it.api.metadef_object_create(
        it.user, NAMESPACE, {'name': f'o{n}', 'json_schema': {}}
    )
    it.api.metadef_object_delete(it.user, NAMESPACE, f'o{n}')
    it.api.metadef_property_create(
        it.user, NAMESPACE, {'name': f'p{n}', 'json_schema': {}}
    )
    it.api.metadef_property_delete(it.user, NAMESPACE, f'p{n}')


def _labels(it, n):
    it.api.metadef_tag_create_tags(
        it.user, NAMESPACE, [{'name': f'{n}-{m}'} for m in range(10)]
    )
    it.api.metadef_tag_delete_namespace_content(it.user, NAMESPACE)


def _namespace(it, n):
    it.api.metadef_namespace_delete(it.user, NAMESPACE)
    it.api.metadef_namespace_create(
        it.user,
        {'namespace': NAMESPACE, 'visibility': 'private', 'owner': GREEDY},
    )


CIRCLES = {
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


@pytest.mark.parametrize('circle', CIRCLES.values(), ids=CIRCLES)
def test_p4_circles_do_not_grow_a_record(circle):
    with greedy.running() as world:
        it = Greedy(world.sites['paris'])
        world.meet(2)
        sizes = []
        for turn in range(4):
            for n in range(6):
                for site in world.sites.values():
                    it.site, it.api = site, site.api
                    circle(it, f'{turn}-{n}-{site.site}')
                    world.meet()
            settle(world, 2)
            sizes.append(
                [
                    max(size(site, *key) for site in world.sites.values())
                    for key in (('image', it.id), ('namespace', NAMESPACE))
                ]
            )
            assert equal(world)
        assert max(sizes[-1]) < 3000
        assert sizes[-1][0] <= sizes[-2][0] + 10
        # Of what a namespace replaced a part is kept.
        assert all(
            len(
                collisions.lineage_of(site.records.get('namespace', NAMESPACE))
            )
            <= 60
            for site in world.sites.values()
        )


def test_p4_circles_are_bounded_while_a_site_is_cut_off():
    """Nothing is folded that it may not have heard of; then all is."""
    with greedy.running() as world:
        it = Greedy(world.sites['paris'])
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
                _new_member(it, n)
        settle(world, 2)
        assert any(
            name.startswith('member:')
            for name in it.site.records.get('image', it.id).fields
        )
        world.cuts = set()
        settle(world, 2)
        assert not any(
            name.startswith(('member:', 'mstatus:'))
            for site in world.sites.values()
            for name in site.records.get('image', it.id).fields
        )
        _new_member(it, 'again')


def test_p4_a_removal_is_folded_only_once_what_met_it_is_here():
    """A member is added again at a site that had not heard of the removal:
    the removal wins, now and later."""
    with greedy.running() as world:
        it = Greedy(world.sites['paris'])
        me = it.user
        paris, rennes, nantes = world.sites.values()
        it.api.image_member_create(me, {'image_id': it.id, 'member': 'm'})
        patch(paris, it.id, {'kept': 'old', 'gone': 'old'})
        world.meet(2)
        # At rennes, not told to paris yet.
        world.cuts = {('paris', 'rennes'), ('nantes', 'rennes')}
        (there,) = rennes.api.image_member_find(me, it.id)
        rennes.api.image_member_update(me, there['id'], {'can_share': True})
        patch(rennes, it.id, {'kept': 'new', 'gone': 'old'})
        (here,) = paris.api.image_member_find(me, it.id)
        paris.api.image_member_delete(me, here['id'])
        patch(paris, it.id, {})
        # It hears of the removal, and says so, before it is heard.
        world.pull('rennes', 'paris')
        world.pull('nantes', 'paris')
        for site in (rennes, nantes):
            said = site.records.join_round(
                paris.records.join_round(None, begin=True)
            )
            paris.records.join_round(said)
        record_compaction.collect_field_tombstones(
            paris.records, 'paris', SITES
        )
        world.cuts = set()
        settle(world)
        for site in world.sites.values():
            assert not site.api.image_member_find(me, it.id)
            found = {
                p['name']: p['value']
                for p in site.api.image_get(me, it.id)['properties']
                if not p['deleted'] and p['name'] != 'geo_conflicts'
            }
            assert found == {'kept': 'new'}
        assert equal(world)
