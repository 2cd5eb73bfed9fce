# SPDX-License-Identifier: Apache-2.0
"""The key of an edge site cannot replace, expose or remove (P10)."""

import dataclasses
import shutil
import types
from itertools import cycle, islice

import pytest

from glance_geo.core import errors
from glance_geo.core.records import (
    access,
    codec,
    deletion_markers,
    record,
    versions,
)
from glance_geo.core.records.quarantine import UNAUTHORIZED
from glance_geo.core.records.record import REMOVED, REVOKED, Creation, Record
from glance_geo.core.roles import Role
from glance_geo.operations import metadefs
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki import ca
from tests.support.attacks import mutations
from tests.support.records.signed_sites import (
    DELETION,
    HONEST,
    STOLEN,
    Thief,
    cloud,
    data,
    forbidden,
    location,
    prop,
)

pytestmark = pytest.mark.hostile

__all__ = ['cloud']

RESTRICTED = {'prop:geo_policy': prop('local'), 'prop:geo_zones': prop('eu-*')}
QUEUED = {'data': {'status': 'queued'}, 'loc:1': REMOVED}
REPLACEMENTS = [
    {'data': data('b')},
    {'data': REMOVED},
    {'loc:1': location('geo://evil')},
    {'loc:1': {**location('geo://original'), 'removed': True}},
    {'loc:2': location('geo://evil')},
    {'loc:2': location('geo://evil', STOLEN)},
    {'loc:2': location(' GEO://evil', STOLEN)},
    {'purged': True},
]
OWNERS_CHANGES = [
    {'home': STOLEN},
    {'loc:2': location('http://evil')},
    {'prop:geo_policy': prop('everywhere')},
    {'prop:geo_policy': REMOVED},
    {'prop:geo_policy': prop('sites'), 'prop:geo_sites': prop(STOLEN)},
    {'prop:geo_zones': prop('eu-*,lyon')},
    {'prop:geo_zones': prop(None)},
]


def assert_rejected(cloud, id, changes, kind='image'):
    """Try a change as a local write, and as every kind of forgery."""
    cloud.sync()
    before, thief = cloud.values('paris', id, kind), Thief(cloud)
    original = cloud.signed('paris', id, kind)
    with forbidden():
        cloud.write(STOLEN, id, changes, kind)
    for writer in (STOLEN, 'paris'):
        for index in range(12):
            # Each forgery has its own dot, so that none masks the next.
            state = thief.changed(original, changes, writer)
            forged = next(islice(thief.forgeries(state), index, None))
            thief.send(forged, 'paris', 'rennes')
    cloud.converge(*HONEST)
    assert cloud.values('nantes', id, kind) == before
    for site in ('paris', 'rennes'):
        entries = cloud.quarantined(site)
        assert {entry.peer for entry in entries} == {STOLEN}
        assert UNAUTHORIZED in {entry.kind for entry in entries}


@pytest.mark.parametrize(
    'site, changes',
    [
        *zip(cycle(['paris', 'rennes']), REPLACEMENTS + OWNERS_CHANGES),
        *((STOLEN, changes) for changes in REPLACEMENTS),
    ],
)
def test_p10_data_is_immutable_and_access_belongs_to_the_origin(
    cloud, site, changes
):
    assert_rejected(cloud, cloud.create(site, RESTRICTED), changes)


@pytest.mark.parametrize(
    'changes',
    [
        {'protected': False},
        {'deletion': DELETION},
        {'prop:kernel_id': prop('evil')},
        {'tag:stable': REMOVED},
        {'a field of a later release': 1},
    ],
)
def test_p10_a_protected_image_is_read_only_even_at_its_home(cloud, changes):
    origin = 'rennes' if 'protected' in changes else 'lille'
    image = cloud.create(origin, {'protected': True, 'home': STOLEN})
    cloud.sync()
    cloud.write('paris', image, {'name': 'signed by another core site'})
    assert_rejected(cloud, image, changes)


@pytest.mark.parametrize(
    'site, changes',
    [
        ('paris', {'retired': {'by': STOLEN}}),
        ('rennes', {'site': REMOVED}),
        (STOLEN, {'invited': ['evil']}),
        (STOLEN, {'zone': 'eu-west'}),
        (STOLEN, {'site': {'zone': 'eu-west'}}),
        (STOLEN, {'site': {'role': 'core'}}),
    ],
)
def test_p10_only_core_sites_administer(cloud, site, changes):
    # A site may withdraw its own description unless a core site signed it.
    cloud.write('paris', site, {}, 'site')
    assert_rejected(cloud, site, changes, 'site')


@pytest.mark.parametrize(
    'changes', [*REPLACEMENTS[:7], {'home': 'rennes'}, *OWNERS_CHANGES[1:]]
)
def test_p10_accepting_an_upload_gives_no_rights(cloud, changes):
    image = cloud.create('paris', QUEUED | RESTRICTED | {'home': STOLEN})
    cloud.sync()
    upload = {'data': data('a'), 'loc:1': location('geo://original')}
    cloud.write(STOLEN, image, upload)
    assert_rejected(cloud, image, changes)
    assert cloud.values('paris', image)['data'] == data('a')


def test_p10_an_edge_neither_revokes_nor_invents_a_site(cloud):
    thief = Thief(cloud)
    revoked = thief.changed(cloud.signed('paris', 'paris', 'site'), {})
    revoked.extra[REVOKED] = cloud['paris'].now_us()
    for state in (revoked, thief.changed(Record('site', 'evil'), {'x': 1})):
        for forged in thief.forgeries(state):
            thief.send(forged)
    for site in HONEST:
        assert not membership.revoked(cloud[site].get('site', 'paris'))
        assert cloud[site].get('site', 'evil') is None


@pytest.mark.parametrize('site', ['paris', 'rennes'])
def test_p10_an_image_id_cannot_be_taken_or_erased(cloud, site):
    image, thief = cloud.create(site), Thief(cloud)
    cloud.sync()
    original, before = cloud.signed(site, image), cloud.values(site, image)
    replaces = [list(dataclasses.astuple(original.creation))]
    states = [deletion_markers.make_marker(original)] + [
        thief.changed(
            Record('image', image, Creation(1, creator, 'x'), extra=extra),
            {'home': STOLEN, 'data': data('b')},
        )
        for creator in (STOLEN, 'paris')
        for extra in ({}, {'moved_from': 'x'}, {'replaces': replaces})
    ]
    for state in states:
        for forged in thief.forgeries(state):
            thief.send(forged)
    cloud.converge(*HONEST)
    assert cloud.values('nantes', image) == before
    assert len([*cloud['nantes'].list('image')]) == 1


@pytest.mark.parametrize('entry', ['replaces', 'moved_from', None])
def test_p10_a_lagging_core_site_does_not_legitimize_an_impostor(cloud, entry):
    image, thief = cloud.create('paris', {'protected': True}), Thief(cloud)
    before = cloud.values('paris', image)
    creation = dataclasses.astuple(cloud.signed('paris', image).creation)
    entries = {'replaces': [list(creation)], 'moved_from': 'x'}
    extra = {entry: entries[entry]} if entry else {}
    for nonce in 'ab':  # The second creation makes the site sign the first.
        new = Record('image', image, Creation(1, STOLEN, nonce), extra=extra)
        state = thief.changed(new, {'data': data('b')})
        thief.send(thief.signed(state, for_home=True), 'lille')
    cloud.converge(*HONEST)
    assert cloud.values('lille', image) == before


def test_p10_a_backdated_namespace_does_not_displace_the_original(cloud):
    thief = Thief(cloud)
    original = cloud.write('paris', 'OS::A', {'owner': 'ops'}, 'namespace')
    cloud.sync()
    new = Record('namespace', 'OS::A', Creation(1, STOLEN, 'x'))
    thief.send(thief.signed(thief.changed(new, {'owner': 'evil'}), True))
    cloud.converge(*HONEST)
    assert cloud['rennes'].get('namespace', 'OS::A') == original


@pytest.mark.parametrize('site', ['paris', STOLEN])
def test_p10_an_edge_adds_nothing_that_a_revert_cannot_remove(cloud, site):
    image, thief = cloud.create(site), Thief(cloud)
    cloud.sync()
    for index in range(12):
        state = thief.changed(cloud.signed('paris', image), {})
        state.extra['junk'] = bytes(1000)
        thief.send([*thief.forgeries(state)][index])
    assert not cloud['paris'].get('image', image).extra


def test_p10_an_edge_origin_cannot_add_or_remove_files_of_other_sites(cloud):
    image, thief = cloud.create(STOLEN), Thief(cloud)
    cloud.sync()
    cloud.write('lille', image, {'loc:2': location('file:///a', 'lille')})
    assert_rejected(cloud, image, {'loc:2': REMOVED})
    file = {'loc:3': location('file:///etc/shadow', 'paris')}
    state = thief.changed(cloud.signed(STOLEN, image), file, 'paris')
    for forged in thief.forgeries(state):
        thief.send(forged, 'paris')
    assert 'loc:3' not in cloud.values('paris', image)


# -- replays ------------------------------------------------------------------
def test_p10_an_old_version_does_not_lift_a_restriction(cloud):
    image, thief = cloud.create('paris'), Thief(cloud)
    old = cloud.signed('paris', image)
    cloud.write('paris', image, {'protected': True, **RESTRICTED})
    cloud.sync()
    before = cloud.values('paris', image)
    thief.send(old)
    thief.send(thief.signed(thief.changed(old, {'deletion': DELETION})))
    cloud.converge(*HONEST)
    assert cloud.values('rennes', image) == before


@pytest.mark.parametrize(
    'first, second',
    [
        ({'prop:geo_policy': prop('local')},) * 2,
        ({'prop:geo_sites': prop(STOLEN)}, {'prop:geo_policy': prop('sites')}),
    ],
)
def test_p10_different_edits_for_two_core_sites_do_not_add_up(
    cloud, first, second
):
    image, thief = cloud.create('rennes', RESTRICTED), Thief(cloud)
    cloud.sync()
    original = cloud.signed('rennes', image)
    edits = [thief.changed(original, changes) for changes in (first, second)]
    if first == second:
        edits[0].context = edits[1].context
    else:
        edits[1] = record.write(original, f'{STOLEN}.other', 1, second, 1)
    for site, edit in zip(('paris', 'lille'), edits, strict=True):
        thief.send(thief.signed(edit), site)
        cloud.write(site, image, {})
    cloud.converge(*HONEST)
    assert cloud.values('rennes', image).items() >= RESTRICTED.items()


def test_p10_a_signature_is_valid_for_one_image_only(cloud):
    first = cloud.create('paris')
    second = cloud.create('paris', {'data': data('b')})
    cloud.sync()
    moved = cloud.signed('paris', second)
    moved.id, moved.creation = first, cloud.signed('paris', first).creation
    Thief(cloud).send(moved, 'rennes')
    assert cloud.values('rennes', first)['data'] == data('a')
    assert 'modified after' in cloud.quarantined('rennes')[0].reason


@pytest.mark.parametrize('origin', ['paris', STOLEN])
def test_p10_a_former_home_cannot_reclaim_an_image(cloud, origin):
    image = cloud.create(origin, QUEUED | {'home': STOLEN})
    cloud.sync()
    old, thief = cloud.signed(STOLEN, image), Thief(cloud)
    cloud.write(STOLEN, image, {'home': 'rennes'})
    cloud.sync('paris', 'rennes', STOLEN)
    cloud.write('rennes', image, {'data': data('a')})
    cloud.sync('paris', 'rennes')
    thief.send(thief.signed(thief.changed(old, {'data': data('b')})))
    # This site knows nothing of the handover yet.
    assert cloud.values('nantes', image)['data'] == data('b')
    cloud.converge(*HONEST)
    assert cloud.values('nantes', image)['data'] == data('a')


def test_p10_an_origin_cannot_withdraw_its_upload(cloud):
    image, thief = cloud.create(STOLEN), Thief(cloud)
    stripped = thief.changed(cloud.signed(STOLEN, image), {'data': REMOVED})
    cloud.sync()
    thief.send(thief.signed(stripped.content))
    assert all(cloud.values(s, image)['data'] == data('a') for s in HONEST)


def test_p10_a_relay_cannot_present_half_of_a_change(cloud):
    image = cloud.create('paris')
    cloud.sync()
    cloud.write('rennes', image, {'name': 'renamed'})
    cloud.send('rennes', 'nantes')
    cloud.write('nantes', image, {'owner': 'ops'})
    genuine = cloud.signed('nantes', image)
    half = [v for v in genuine.versions if v.signer.site != 'rennes']
    Thief(cloud).send(versions.derive(genuine, half).record, 'paris')
    assert cloud.values('paris', image)['name'] == 'debian'


def test_p10_a_demoted_site_cannot_use_its_core_key(cloud):
    thief = Thief(cloud, cloud.issue(STOLEN, Role.CORE, 'kept'))
    image, paris = cloud.create('paris'), cloud['paris']
    paris.update('site', STOLEN, lambda _: {}, extra={REVOKED: paris.now_us()})
    cloud.sync()
    state = thief.changed(cloud.signed('paris', image), {'data': data('b')})
    thief.send(thief.signed(state))
    assert all(cloud.values(s, image)['data'] == data('a') for s in HONEST)


def test_p10_a_forged_record_does_not_delay_the_next(cloud):
    forged, genuine = cloud.create('paris'), cloud.create('paris')
    records = (
        cloud['paris'].get('image', forged),
        cloud.signed('paris', genuine),
    )
    cloud.deliver(STOLEN, 'rennes', map(codec.encode, records))
    assert [stored.id for stored in cloud['rennes'].list('image')] == [genuine]


def test_p7_malformed_versions_are_quarantined(cloud, rng):
    image = cloud.create('paris')
    cloud.sync()
    before = cloud.values('paris', image)
    cloud.write(STOLEN, image, {'name': before['name']})
    document = mutations.opened(codec.encode(cloud.signed(STOLEN, image)))
    cases = rng.sample([*mutations.mutations(document['v'])], 300)
    frames = (mutations.sealed({**document, 'v': make()}) for _, make in cases)
    cloud.deliver(STOLEN, 'paris', frames)
    assert (
        cloud.quarantined('paris') and cloud.values('paris', image) == before
    )


def test_p10_a_site_cannot_make_its_retirement_too_large(cloud):
    thief, own = Thief(cloud), cloud.signed(STOLEN, STOLEN, 'site')
    crowded = thief.changed(own, {})
    crowded.context.update({f'{STOLEN}.{n}': 1 for n in range(9999)})
    for state in (crowded, thief.changed(own, {'x': bytes(2_000_000)})):
        thief.send(thief.signed(state), 'paris')
    assert cloud['paris'].get('site', STOLEN) == own


# -- honest sites -------------------------------------------------------------
@pytest.mark.parametrize('site', ['paris', 'rennes'])
def test_p4_renumbered_writes_that_a_peer_has_signed_are_accepted(cloud, site):
    image, records = cloud.create('lille'), cloud[site]
    cloud.sync()
    cloud.write(site, image, {'name': 'renamed'})
    cloud.sync()
    cloud.write('lille', image, {'min_ram': 1})
    cloud.sync()
    claim = {records.replication.incarnation: 1000}
    assert records.rollbacks.detect_rollback(claim, STOLEN)
    cloud['nantes'].receive(cloud.signed(site, image), site)
    assert cloud.values('nantes', image)['name'] == 'renamed'


def test_p3_edge_sites_relay_writes_without_a_core_site(cloud):
    images = cloud.create('paris'), cloud.create('nantes')
    cloud.sync()
    for image in images:
        cloud.write('rennes', image, {'name': 'x', 'tag:stable': REMOVED})
    cloud.send('rennes', STOLEN)
    cloud.send(STOLEN, 'nantes')
    for image in images:
        assert cloud.values('nantes', image) == cloud.values('rennes', image)


@pytest.mark.parametrize('site', ['paris', 'rennes'])
def test_p10_narrowing_works_from_anywhere_and_then_binds(cloud, site):
    image = cloud.create(site)
    cloud.sync()
    cloud.write(STOLEN, image, RESTRICTED)
    cloud.sync(STOLEN, site)
    assert_rejected(cloud, image, {'prop:geo_policy': prop('on-demand')})
    assert cloud.values('paris', image)['prop:geo_policy'] == prop('local')


@pytest.mark.parametrize(
    'old, new, is_narrower',
    [
        ('eu-*', 'eu-west', True),
        ('eu-*', 'eu-west-*', True),
        ('eu-*,us-*', 'us-*', True),
        ('eu-?', 'eu-*', False),
        ('eu', 'eu*', False),
        ('[!x]*', '*', False),
        ('eu-*', '', False),
    ],
)
def test_zone_patterns_are_compared_safely(old, new, is_narrower):
    old, new = ({'prop:geo_zones': prop(zones)} for zones in (old, new))
    assert access.is_narrowing(old, new) is is_narrower


def test_signed_versions_do_not_count_towards_the_size_limit(cloud):
    old, new = (
        {f'prop:{n}': prop(letter * 60_000) for n in range(12)}
        for letter in 'ab'
    )
    image = cloud.create('paris', old)
    cloud.sync()
    cloud.write('rennes', image, new)
    cloud.converge()


@pytest.mark.parametrize('kind', ['namespace', 'resource_type'])
def test_p4_an_edge_reuses_a_name_that_another_site_deleted(cloud, kind):
    cloud.write('paris', 'A', {'deleted': True}, kind)
    cloud.sync()
    cloud['rennes'].create(kind, 'A', lambda _: {'deleted': False})
    cloud.converge()
    assert not any(map(cloud.quarantined, cloud))


def test_definition_files_are_loaded_at_a_core_site(cloud):
    edge, core = (
        types.SimpleNamespace(records=cloud[s]) for s in ('rennes', 'paris')
    )
    with pytest.raises(errors.PeerRefused, match='Use a core site'):
        metadefs.load(edge, [{'namespace': 'A'}])
    metadefs.load(core, [{'namespace': 'A'}])
    cloud.sync()
    cloud.write('rennes', 'A', {'owner': 'ops'}, 'namespace')
    cloud.converge()


@pytest.mark.parametrize('second', ['nantes', 'paris'])
def test_p4_both_images_survive_a_collision_at_an_edge(cloud, second):
    image = cloud.create('rennes', {'name': 'first'})
    cloud.create(second, {'name': 'second'}, image)
    cloud.send('rennes', STOLEN)
    cloud.write(STOLEN, image, {'owner': 'edited'})
    cloud.send(STOLEN, 'rennes')
    cloud.send(second, 'lille')
    cloud.converge()
    ids = [stored.id for stored in cloud[STOLEN].list('image')]
    names = {cloud.values(STOLEN, id)['name'] for id in ids}
    assert names == {'first', 'second'}
    assert {cloud.values('paris', id)['owner'] for id in ids} == {
        'demo',
        'edited',
    }


def test_records_stay_verifiable_after_two_ca_rotations(cloud):
    image = cloud.create('rennes')
    cloud.sync()
    for name in ('second', 'third'):
        ca.create_authority(cloud.directory / name, replaces=cloud.ca)
        shutil.rmtree(cloud.ca)
        cloud.ca = cloud.directory / name
        ca.remove_replaced_ca(cloud.ca, force=True)
    cloud.add('brest', Role.EDGE)
    cloud.send('nantes', 'brest')
    assert cloud.values('brest', image) == cloud.values('rennes', image)


def test_p7_a_key_from_another_ca_signs_nothing(cloud):
    image = cloud.create('paris')
    cloud.ca = cloud.directory / 'other'
    ca.create_authority(cloud.ca)
    thief = Thief(cloud, cloud.issue('paris', Role.CORE, 'false'))
    thief.send(thief.signed(cloud['paris'].get('image', image)), 'rennes')
    assert 'no trusted CA' in cloud.quarantined('rennes')[0].reason
