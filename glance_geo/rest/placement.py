# SPDX-License-Identifier: Apache-2.0
"""Where an image should be: its properties ``geo_*``, with types."""

from collections.abc import Mapping
from typing import Any

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import policy
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.resolution import resolved_values
from glance_geo.operations import placement
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Image, Routes
from glance_geo.rest.errors import Refused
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


def protected(image: Image) -> set[str]:
    """Return the properties of placement that an image has, and that Glance's
    property protections hide from the caller."""
    its = present_properties(resolved_values(image.record))
    return {*policy.PROPERTIES}.intersection(its).difference(image.shown)


def _typed(properties: Mapping[str, Any]) -> Document:
    found = {
        key: properties.get(policy.PREFIX + key) or None for key in _FIELDS
    }
    return {
        **found,
        'sites': policy.parse_list(found['sites']) or None,
        'zones': policy.parse_list(found['zones']) or None,
        'replicas': found['replicas']
        and policy.parse_replica_count(found['replicas']),
    }


def _document(call: Call, image: Image) -> Document:
    bits = read_image_info(image.record)
    found = placement.explain(call.site.records, image.record, call.site.known)
    effective = {
        'geo_policy': policy.DEFAULT_POLICY,
        **bits.properties,
        **dict.fromkeys(protected(image)),
    }
    return {
        'image': image.id,
        'home': bits.home,
        'placement': _typed(image.shown),
        'effective': _typed(effective),
        'required_at': [site for site, its in found.items() if its.required],
    }


def _change(call: Call, wanted: Mapping[str, Any]) -> Document:
    changes = []
    for key, value in wanted.items():
        path = f'/{policy.PREFIX}{key}'
        if value:
            its = ','.join(value) if isinstance(value, list) else str(value)
            changes.append({'op': 'add', 'path': path, 'value': its})
        elif policy.PREFIX + key in call.image.shown:
            changes.append({'op': 'remove', 'path': path})
    call.glance.patch(call.image.id, changes)
    return _document(call, call.visible(call.image.id))


@ROUTES.add(f'GET {_PATH}', policies.GET_REPLICAS, _PLACEMENT)
def show_placement(call: Call) -> Document:
    """Show the placement of an image."""
    return _document(call, call.image)


@ROUTES.add(
    f'PATCH {_PATH}',
    policies.GET_REPLICAS,
    _PLACEMENT,
    request=some_of(**_FIELDS),
)
def set_placement(call: Call) -> Document:
    """Change the placement of an image.

    A null or empty field is unset; one that is left out stays. This is one
    update of the image's ``geo_*`` properties through Glance, so it also needs
    ``modify_image`` and ``geo:set_placement``, and the quota of copies holds.
    """
    return _change(call, call.body)


@ROUTES.add(f'DELETE {_PATH}', policies.GET_REPLICAS, _PLACEMENT)
def unset_placement(call: Call) -> Document:
    """Unset the placement of an image.

    This is a change with every field null, and needs the same rights.
    """
    return _change(call, dict.fromkeys(_FIELDS))


@ROUTES.add(
    f'GET {_PATH}/explanation',
    policies.EXPLAIN,
    page('sites', _REASON, image=IMAGE),
    paged(),
)
def explain_placement(call: Call) -> Document:
    """Explain the placement of an image."""
    site, image = call.site, call.image
    if protected(image):
        raise Refused(
            403,
            'The reasons name properties of the image that you may not read. '
            'Ask an administrator.',
        )
    found = placement.explain(site.records, image.record, site.known)
    reasons = (
        {'site': each, 'placement': its.verdict, 'reason': its.reason}
        for each, its in found.items()
    )
    return {'image': image.id, **call.page('sites', reasons, 'site')}
