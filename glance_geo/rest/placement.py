# SPDX-License-Identifier: Apache-2.0
"""API handlers for placement: a typed view of the ``geo_*`` properties."""

from collections.abc import Mapping
from typing import Any

from glance_geo.core.decisions import current_home
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import policy
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.resolution import resolved_values
from glance_geo.operations import placement
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Image, Routes
from glance_geo.rest.errors import ApiError
from glance_geo.rest.schemas import (
    IMAGE,
    SITE,
    all_of,
    array,
    integer,
    name,
    or_null,
    page,
    paged,
    some_of,
    text,
    word,
)

ROUTES = Routes()
VERDICTS = ('required', 'allowed', 'excluded')

_ITEM = {'type': 'string', 'pattern': '^[^,]+$'}
_FIELDS = {
    'policy': or_null(
        text(f'Placement policy: {", ".join(policy.POLICIES)}.')
    ),
    'sites': or_null(array('Sites that must hold a replica.', _ITEM)),
    'replicas': or_null(
        integer('Number of replicas.', minimum=1, maximum=policy.MAX_REPLICAS)
    ),
    'zones': or_null(
        array(
            'Name patterns of the zones that may store the image data.', _ITEM
        )
    ),
    'fill': or_null(
        text(
            'When to download the rest of a partially read image: '
            f'{", ".join(policy.FILLS)}.'
        )
    ),
    'materialize': or_null(
        name('Site-local store into which the image is also copied.')
    ),
}
_PLACEMENT = all_of(
    image=IMAGE,
    home=or_null(text('Home site of the image, where the image was created.')),
    placement={
        **all_of(**_FIELDS),
        'description': 'Placement settings of the image itself.',
    },
    effective={
        **all_of(**_FIELDS),
        'description': "Placement settings after the operator's defaults are "
        'applied.',
    },
    required_at=array('Sites that must hold a replica.'),
)
_REASON = all_of(
    site=SITE,
    placement=word(
        'Whether the placement policy requires, allows or excludes a '
        'replica at the site.',
        *VERDICTS,
    ),
    reason=text('Reason for the placement decision.'),
)
_PATH = '/images/{image_id}/placement'


def protected_properties(image: Image) -> set[str]:
    """Return the image's ``geo_*`` properties that the caller may not read.

    These are the names that Glance's property protections hide.
    """
    properties = present_properties(resolved_values(image.record))
    return {*policy.PROPERTIES}.intersection(properties).difference(
        image.document
    )


def _typed(properties: Mapping[str, Any]) -> Document:
    settings = {
        key: properties.get(policy.PREFIX + key) or None for key in _FIELDS
    }
    return {
        **settings,
        'sites': policy.parse_list(settings['sites']) or None,
        'zones': policy.parse_list(settings['zones']) or None,
        'replicas': settings['replicas']
        and policy.parse_replica_count(settings['replicas']),
    }


def _document(call: Call, image: Image) -> Document:
    image_info = read_image_info(image.record)
    decisions = placement.explain(
        call.site.records, image.record, call.site.known
    )
    effective = {
        'geo_policy': policy.DEFAULT_POLICY,
        **image_info.properties,
        **dict.fromkeys(protected_properties(image)),
    }
    return {
        'image': image.id,
        'home': current_home(
            image_info.home, [*call.site.records.list('site')]
        ),
        'placement': _typed(image.document),
        'effective': _typed(effective),
        'required_at': [
            site for site, decision in decisions.items() if decision.required
        ],
    }


def _change(call: Call, settings: Mapping[str, Any]) -> Document:
    changes = []
    for key, value in settings.items():
        path = f'/{policy.PREFIX}{key}'
        if value:
            encoded = (
                ','.join(value) if isinstance(value, list) else str(value)
            )
            changes.append({'op': 'add', 'path': path, 'value': encoded})
        elif policy.PREFIX + key in call.image.document:
            changes.append({'op': 'remove', 'path': path})
    call.glance.patch(call.image.id, changes)
    return _document(call, call.visible(call.image.id))


@ROUTES.add(f'GET {_PATH}', policies.GET_REPLICAS, _PLACEMENT)
def show_placement(call: Call) -> Document:
    """Show an image's placement policy and the sites that must hold a
    replica.
    """
    return _document(call, call.image)


@ROUTES.add(
    f'PATCH {_PATH}',
    policies.GET_REPLICAS,
    _PLACEMENT,
    request=some_of(**_FIELDS),
)
def set_placement(call: Call) -> Document:
    """Change the placement policy that decides which sites store an image.

    A null or empty field is unset, and an omitted field is unchanged. The
    request is one Glance update of the image's ``geo_*`` properties, so it
    also requires ``modify_image`` and ``geo:set_placement``.
    """
    return _change(call, call.body)


@ROUTES.add(f'DELETE {_PATH}', policies.GET_REPLICAS, _PLACEMENT)
def unset_placement(call: Call) -> Document:
    """Reset the placement policy of an image to the operator's defaults.

    This is equivalent to a PATCH with every field null, and requires the same
    permissions.
    """
    return _change(call, dict.fromkeys(_FIELDS))


@ROUTES.add(
    f'GET {_PATH}/explanation',
    policies.EXPLAIN,
    page('sites', _REASON, image=IMAGE),
    paged(),
)
def explain_placement(call: Call) -> Document:
    """Explain why each site must, may or must not hold a replica of an
    image.
    """
    site, image = call.site, call.image
    if protected_properties(image):
        raise ApiError(
            403,
            'The explanation would reveal image properties that you may not '
            'read. Ask an administrator.',
        )
    decisions = placement.explain(site.records, image.record, site.known)
    reasons = (
        {
            'site': site_name,
            'placement': decision.verdict,
            'reason': decision.reason,
        }
        for site_name, decision in decisions.items()
    )
    return {'image': image.id, **call.page('sites', reasons, 'site')}
