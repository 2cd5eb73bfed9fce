# SPDX-License-Identifier: Apache-2.0
"""Authorization and validation of placement properties."""

import pytest
import webob.exc
from glance.api import policy
from glance.context import RequestContext
from oslo_policy import policy as oslo_policy

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults, inheritance
from glance_geo.core.placement.policy import PROPERTIES, decide
from glance_geo.core.placement.rules import parse_rule
from glance_geo.db import api, policies
from tests.support.records.locations import announce
from tests.support.records.metadata_sites import ADMIN

pytestmark = pytest.mark.hostile

ID = '00000000-0000-4000-8000-000000000000'
SET = 'geo:set_placement'


@pytest.fixture
def data_api():
    return api.load('memory://', site='paris')


@pytest.fixture
def context_with_rules(tmp_path):
    """Return a factory of request contexts like those of Glance's
    middleware.
    """
    conf = policy.CONF
    contexts = []

    def context(
        rule=None, project='one', roles=('member', 'reader'), loaded=False
    ):
        path = tmp_path / f'policy-{len(contexts)}.yaml'
        path.write_text('' if rule is None else f'"{SET}": "{rule}"\n')
        enforcer = policy.Enforcer()
        enforcer.policy_path = str(path)
        if loaded:
            enforcer.load_rules()
        contexts.append(
            RequestContext(
                project_id=project,
                user_id='u',
                roles=list(roles),
                policy_enforcer=enforcer,
                overwrite=False,
            )
        )
        return contexts[-1]

    conf([], project='glance', default_config_files=[])
    return context


def create(data_api, context, **properties):
    data_api.image_create(
        context,
        {
            'id': ID,
            'status': 'queued',
            'owner': 'one',
            'visibility': 'shared',
            'properties': properties,
        },
    )


def update(data_api, context, **properties):
    data_api.image_update(
        context, ID, {'properties': properties}, purge_props=True
    )


@pytest.mark.parametrize('loaded', [False, True])
def test_members_of_the_project_may_by_default(
    data_api, context_with_rules, loaded
):
    create(data_api, context_with_rules(loaded=loaded), geo_policy='local')
    update(
        data_api, context_with_rules(loaded=loaded), geo_policy='everywhere'
    )
    with pytest.raises(webob.exc.HTTPForbidden, match=SET):
        update(
            data_api, context_with_rules(roles=['reader']), geo_policy='local'
        )


@pytest.mark.parametrize('loaded', [False, True])
@pytest.mark.parametrize('name', PROPERTIES)
def test_denied_user_gets_403_and_nothing_is_written(
    data_api, context_with_rules, loaded, name
):
    refused = context_with_rules('role:curator', loaded=loaded)
    value = {
        'geo_policy': 'everywhere',
        'geo_sites': 'paris',
        'geo_replicas': '3',
        'geo_zones': 'paris',
        'geo_materialize': 'ceph',
        'geo_fill': 'always',
    }[name]
    with pytest.raises(webob.exc.HTTPForbidden, match=SET) as refusal:
        create(data_api, refused, **{name: value})
    assert ID in refusal.value.explanation
    create(data_api, refused, os='linux')
    with pytest.raises(webob.exc.HTTPForbidden):
        update(data_api, refused, os='bsd', **{name: value})
    update(
        data_api,
        context_with_rules('role:curator', roles=['member', 'curator']),
        os='linux',
        **{name: value},
    )
    # An unchanged value needs no permission, but its removal does.
    update(data_api, refused, os='bsd', **{name: value})
    with pytest.raises(webob.exc.HTTPForbidden):
        update(data_api, refused, os='bsd')
    data_api.image_update(refused, ID, {'status': 'active'})
    data_api.image_update(refused, ID, {'status': 'deleted'}, purge_props=True)
    data_api.image_destroy(refused, ID)


def test_denied_user_gets_the_default_placement(context_with_rules):
    lines = [defaults.parse('image_type=snapshot geo_policy=local')]
    data_api = api.load('memory://', site='paris', default_placement=lines)
    refused = context_with_rules('role:curator')
    create(data_api, refused, image_type='snapshot')
    update(data_api, refused, image_type='snapshot', os='linux')
    for wanted in ('everywhere', 'local'):
        with pytest.raises(webob.exc.HTTPForbidden):
            update(data_api, refused, image_type='snapshot', geo_policy=wanted)
    result = read_image_info(data_api.records.get('image', ID))
    assert result.properties['geo_policy'] == 'local'


def test_an_administrator_always_may(data_api):
    create(data_api, ADMIN, geo_policy='everywhere')
    update(data_api, ADMIN, geo_policy='local')


def test_the_rule_is_there_for_the_generators_of_samples():
    """``oslopolicy-sample-generator --namespace glance_geo``."""
    import stevedore

    (result,) = [
        entry
        for entry in stevedore.ExtensionManager('oslo.policy.policies')
        if entry.name == 'glance_geo'
    ]
    rule = {its.name: its for its in result.plugin()}[policies.SET_PLACEMENT]
    assert isinstance(rule, oslo_policy.DocumentedRuleDefault)
    assert rule.name == SET


MISSPELT = {
    'a policy': {'geo_policy': 'everwhere'},
    'a policy in capitals': {'geo_policy': 'Local'},
    'a site': {'geo_policy': 'sites', 'geo_sites': 'paris,renes'},
    'a fill': {'geo_fill': 'allways'},
    'a site in capitals': {'geo_sites': 'Paris'},
    'a list with blanks': {'geo_sites': 'paris rennes'},
    'a zone': {'geo_zones': 'eu-*, par*'},
    'a number': {'geo_policy': 'replicas', 'geo_replicas': 'two'},
    'no copy': {'geo_replicas': '0'},
    'a property': {'geo_polcy': 'local'},
    'a property of one': {'geo_site': 'paris'},
}


@pytest.mark.parametrize('wrong', MISSPELT.values(), ids=MISSPELT)
@pytest.mark.parametrize('who', ['member', 'administrator'])
def test_misspelt_value_returns_400_with_valid_choices(
    data_api, context_with_rules, wrong, who
):
    announce(data_api, data_api, api.load('memory://', site='rennes'))
    _announced(data_api, 'rennes')
    context = context_with_rules() if who == 'member' else ADMIN
    with pytest.raises(webob.exc.HTTPBadRequest) as refused:
        create(data_api, context, **wrong)
    assert any(
        there in refused.value.explanation
        for there in (
            'paris',
            'geo_policy',
            'never, read, always',
            'from 1 to 64',
        )
    )
    create(data_api, context, geo_policy='sites', geo_sites='paris, rennes')
    with pytest.raises(webob.exc.HTTPBadRequest):
        update(data_api, context, **wrong)
    update(data_api, context, geo_policy='')


def _announced(data_api, site, **values):
    data_api.records.update(
        'site', site, lambda present: {'site': {'name': site}, **values}
    )


def test_retired_site_is_rejected_but_old_values_stay(
    data_api, context_with_rules
):
    _announced(data_api, 'paris')
    _announced(data_api, 'rennes')
    create(
        data_api, context_with_rules(), geo_policy='sites', geo_sites='rennes'
    )
    _announced(data_api, 'rennes', retired={'by': 'paris'})
    _announced(data_api, 'lyon')
    update(
        data_api,
        context_with_rules(),
        geo_policy='sites',
        geo_sites='rennes',
        os='linux',
    )
    with pytest.raises(
        webob.exc.HTTPBadRequest,
        match='rennes; the member sites are lyon, paris',
    ):
        update(
            data_api,
            context_with_rules(),
            geo_policy='sites',
            geo_sites='rennes,lyon',
        )


def test_zones_are_validated_against_announced_zones(
    data_api, context_with_rules
):
    _announced(data_api, 'paris')
    data_api.records.update(
        'site',
        'rennes',
        lambda present: {'site': {'name': 'rennes', 'zone': 'eu-west'}},
    )
    create(data_api, context_with_rules(), geo_zones='eu-*, paris')
    with pytest.raises(
        webob.exc.HTTPBadRequest, match='zones are eu-west, and'
    ):
        update(data_api, context_with_rules(), geo_zones='us-*')


@pytest.mark.parametrize(
    'zones, why',
    [
        (' , ', 'names no zone'),
        (','.join(f'x{n}*' for n in range(1999)), 'maximum is 250'),
    ],
    ids=['none', 'too many'],
)
def test_p7_invalid_zones_allow_no_site(
    data_api, context_with_rules, zones, why
):
    """Every placement decision matches each site against each pattern."""
    create(data_api, context_with_rules())
    with pytest.raises(webob.exc.HTTPBadRequest, match=why):
        update(data_api, context_with_rules(), geo_zones=zones)
    # Peers and Glance's SQL API can still write such values.
    result = decide({'geo_zones': zones}, 'paris', 'x1')
    assert not result.allowed and len(result.reason) < 255
    assert not parse_rule({'geo_zones': zones}).allows('x1', 'x1')


def test_a_site_that_knows_no_other_takes_any_name(
    data_api, context_with_rules
):
    """The named site may become known later."""
    create(
        data_api, context_with_rules(), geo_policy='sites', geo_sites='rennes'
    )


def test_stored_unknown_property_can_be_kept_or_removed(
    data_api, context_with_rules
):
    create(data_api, context_with_rules())
    data_api.records.update(
        'image',
        ID,
        lambda present: {'prop:geo_x': {'value': 'y', 'removed': False}},
    )
    update(data_api, context_with_rules(), geo_x='y', os='linux')
    update(data_api, context_with_rules(), os='linux')
    assert [
        p['name']
        for p in data_api.image_get(context_with_rules(), ID)['properties']
        if not p['deleted']
    ] == ['os']


def test_inherited_zones_need_no_permission_and_widen_nothing(
    context_with_rules,
):
    default_placement = [defaults.parse('geo_zones=eu-*')]
    data_api = api.load(
        'memory://', site='paris', default_placement=default_placement
    )
    wanted = {'geo_policy': 'everywhere', 'geo_zones': '*'}
    forged = inheritance.fingerprint(wanted)
    create(
        data_api, context_with_rules('!'), **wanted, os_geo_fingerprint=forged
    )
    image = read_image_info(data_api.records.get('image', ID))
    assert image.properties == {'geo_zones': 'eu-*'}


def inherit_zones(default, context, zones):
    default_placement = [defaults.parse(default)]
    data_api = api.load(
        'memory://', site='paris', default_placement=default_placement
    )
    forged = inheritance.fingerprint({'geo_zones': zones})
    create(data_api, context, geo_zones=zones, os_geo_fingerprint=forged)
    return data_api


def test_p7_a_default_never_replaces_inherited_zones(context_with_rules):
    data_api = inherit_zones('geo_zones=us-*', context_with_rules(), 'eu-*')
    image = read_image_info(data_api.records.get('image', ID))
    assert image.properties == {'geo_zones': 'eu-*'}
    with pytest.raises(webob.exc.HTTPForbidden):
        inherit_zones('geo_zones=us-*', context_with_rules('!'), 'eu-*')


def test_p7_inherited_zones_do_not_evade_a_later_default(context_with_rules):
    user = context_with_rules('!')
    data_api = inherit_zones('visibility=community geo_zones=eu-*', user, '*')
    with pytest.raises(webob.exc.HTTPForbidden):
        data_api.image_update(user, ID, {'visibility': 'community'})
    data_api = inherit_zones('tag=secret geo_zones=eu-*', user, '*')
    with pytest.raises(webob.exc.HTTPForbidden):
        data_api.image_tag_set_all(user, ID, ['secret'])
    data_api = inherit_zones('tag=secret geo_zones=eu-*', user, 'eu-west')
    data_api.image_tag_set_all(user, ID, ['secret'])
