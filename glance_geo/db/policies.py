# SPDX-License-Identifier: Apache-2.0
"""The rules that this package adds to Glance's policy."""

import copy
from collections.abc import Mapping
from typing import Any

import webob.exc
from glance.common import exception
from oslo_policy import policy

from glance_geo.core.placement.policy import PROPERTIES

SET_PLACEMENT = 'geo:set_placement'

_RULES: list[policy.RuleDefault] = [
    policy.DocumentedRuleDefault(
        name=SET_PLACEMENT,
        check_str='rule:context_is_admin or '
        '(role:member and project_id:%(project_id)s)',
        description='Set, change or remove the properties of an image that '
        'say at which sites its bits are kept: geo_policy, geo_sites, '
        'geo_replicas, geo_zones, geo_fill. '
        'Administrators always may.',
        operations=[
            {'path': '/v2/images', 'method': 'POST'},
            {'path': '/v2/images/{image_id}', 'method': 'PATCH'},
        ],
        scope_types=['project'],
    )
]


def list_rules() -> list[policy.RuleDefault]:
    """Return the rules, for oslopolicy-sample-generator and the like."""
    return _RULES


def _register(enforcer: policy.Enforcer) -> None:
    """Add our rules to an enforcer of Glance's; repeatable."""
    for rule in _RULES:
        if rule.name not in enforcer.registered_rules:
            enforcer.registered_rules[rule.name] = copy.deepcopy(rule)
        # One that has read its files already takes no more defaults.
        enforcer.load_rules()
        enforcer.rules.setdefault(rule.name, rule.check)


def check_placement(context: Any, image: Mapping[str, Any]) -> None:
    """Refuse a caller who may not set where an image's bits are kept.

    An administrator always may: so do the services' own contexts, which have
    no role that a rule could look at.

    :param image: its ``id``, ``owner`` and ``visibility``
    :raises HTTPForbidden: saying which rule refuses
    """
    if context.is_admin:
        return
    if not isinstance(context.policy_enforcer, policy.Enforcer):
        return
    enforcer: Any = context.policy_enforcer
    _register(enforcer)
    try:
        enforcer.enforce(
            context,
            SET_PLACEMENT,
            {**image, 'project_id': image['owner'], 'image_id': image['id']},
        )
    except exception.Forbidden as error:
        raise webob.exc.HTTPForbidden(
            explanation=f'You may not set where the bits of image '
            f'{image["id"]} are kept ({", ".join(PROPERTIES)}): '
            f'the policy rule {SET_PLACEMENT} refuses it. Leave them as '
            f'they are, or ask an administrator'
        ) from error
