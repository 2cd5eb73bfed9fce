# SPDX-License-Identifier: Apache-2.0
"""API handlers for concurrent changes: conflicts and the trash."""

import itertools
from collections.abc import Iterable, Iterator

from oslo_utils import uuidutils

from glance_geo.core import errors, units
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.api import DataAPI
from glance_geo.operations import conflicts, trash
from glance_geo.operations.live_data import LiveDataFinder
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Image, Routes
from glance_geo.rest.errors import ApiError, as_conflict
from glance_geo.rest.schemas import (
    IMAGE,
    all_of,
    array,
    flag,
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

_RECORD = {
    'kind': word('Type of the record.', *conflicts.KINDS),
    'id': name('ID of the image, or name of the metadata namespace.'),
}
_FIELD = {**_RECORD, 'field': text('The field or property in conflict.')}
_VALUE = all_of(
    site=text('Site that wrote the value.'),
    value={'description': 'The value that the site wrote.'},
    written_at=text('Time at which the value was written.'),
    state=word(
        'Whether users see the value, the value is stored as an '
        'alternative, or the record was displaced to another ID.',
        'current',
        'alternative',
        'displaced',
    ),
)
_CHOICES = {
    'keep': name('Name of the site whose value to keep.'),
    'keep_current': flag(
        'Keep the current value, which is the one that users see.', const=True
    ),
    'value': {'description': 'New value to set. Null removes a property.'},
}
_TRASHED = all_of(
    id=IMAGE,
    name=or_null(text('Name of the image.')),
    owner=or_null(text('ID of the project that owns the image.')),
    size=or_null(integer('Size of the image in bytes.')),
    deleted_by=text('Site that deleted the image.'),
    restorable=flag(
        'Whether all data was found, and the image was not restored yet.'
    ),
    kept_at=array('Sites that keep data of the image.'),
    stored_bytes=integer('Bytes that those sites store for the image.'),
    expires_at=text('Time at which the image is deleted permanently.'),
)


def _data_api(call: Call) -> DataAPI:
    if call.site.data_api is None:
        raise ApiError(
            501,
            'This operation is not available. All sites of this cloud share '
            'one SQL database, so there are no conflicts and no trash.',
        )
    return call.site.data_api


def _own_image(call: Call, rule: policies.Rule, kind: str, id: str) -> Image:
    """Return the image named by a caller who has no rights in other projects.

    :raises ApiError: HTTP 403 or 404
    """
    if kind != 'image' or not uuidutils.is_uuid_like(id):
        raise ApiError(
            403,
            f'The policy rule {rule.name} allows this request only for one '
            'image of your project. Specify the image.',
        )
    image = call.visible(id)
    call.require(rule, image.document)
    return image


def _readable_values(image: Image) -> Iterator[conflicts.ConflictValue]:
    """Yield the conflicting values that no property protection hides."""
    for value in conflicts.values_of(image.record):
        if value.field in image.document:
            yield value


def _resolve_as_owner(call: Call, image: Image, field: str) -> None:
    """Resolve a conflict by updating the image through Glance, so that an
    owner cannot, for example, make the image public without permission.
    """
    values = [each for each in _readable_values(image) if each.field == field]
    site = call.body.get('keep')
    kept = next((each for each in values if site in (None, each.site)), None)
    if kept is None:
        sites = ', '.join(sorted({each.site for each in values}))
        raise ApiError(
            409,
            f'No value of {field} was written at site {site}. Choose one of '
            f'these sites: {sites}.'
            if values
            else f'Image {image.id} has no conflict on {field}.',
        )
    value = call.body.get('value', kept.value)
    is_property = PROPERTIES.field(field) in image.record.fields
    path = '/' + field.replace('~', '~0').replace('/', '~1')
    if not is_property and value == values[0].value:
        # Glance refuses to assign some attributes, such as the disk format of
        # an active image, even if the value stays the same.
        call.require(policies.MODIFY_IMAGE, image.document)
        with as_conflict(call.sees_details):
            conflicts.resolve(
                call.site.records,
                'image',
                image.id,
                field,
                conflicts.KeepValue(),
            )
    elif is_property and value is None:
        call.glance.patch(image.id, [{'op': 'remove', 'path': path}])
    else:
        call.glance.patch(
            image.id, [{'op': 'replace', 'path': path, 'value': value}]
        )


def _grouped(values: Iterable[conflicts.ConflictValue]) -> Iterator[Document]:
    for key, group in itertools.groupby(
        values, lambda value: (value.kind, value.id, value.field)
    ):
        yield {
            **dict(zip(_FIELD, key, strict=True)),
            'values': [
                {
                    'site': value.site,
                    'value': value.value,
                    'written_at': units.moment(value.written * 1000),
                    'state': value.state,
                }
                for value in group
            ],
        }


@ROUTES.add(
    'GET /conflicts',
    policies.GET_CONFLICTS,
    page(
        'conflicts',
        all_of(
            **_FIELD,
            values=array(
                'The conflicting values, with the current value first.', _VALUE
            ),
        ),
    ),
    paged(**_RECORD),
)
def list_conflicts(call: Call) -> Document:
    """List metadata fields that several sites changed concurrently.

    Without the ``id`` filter, each page requires a scan of all images at the
    site. By default, only administrators can omit the filter.
    """
    records, kind = _data_api(call).records, call.query.get('kind')
    rule = policies.GET_CONFLICTS
    if not call.is_allowed_for_all_projects(rule):
        values = _readable_values(
            _own_image(call, rule, kind or 'image', call.query.get('id', ''))
        )
    elif 'id' in call.query:
        try:
            record = conflicts.find(records, kind or 'image', call.query['id'])
        except errors.ConfigurationInvalid as error:
            raise ApiError(404, f'There is {error}. Check the ID.') from error
        values = conflicts.values_of(record)
    else:
        values = conflicts.open_conflicts(records)
    grouped = _grouped(value for value in values if kind in (None, value.kind))
    return call.page('conflicts', grouped, *_FIELD)


@ROUTES.add(
    'POST /conflicts/resolve',
    policies.RESOLVE_CONFLICT,
    all_of(**_FIELD),
    request={**some_of(**_FIELD, **_CHOICES), 'required': ['id', 'field']},
)
def resolve_conflict(call: Call) -> Document:
    """Resolve a metadata conflict by choosing one value for all sites.

    Send exactly one of ``keep``, ``keep_current`` and ``value``. ``kind``
    defaults to ``image``. Returns HTTP 409 if the conflict does not exist or
    is already resolved.
    """
    body = call.body
    if len(body.keys() & _CHOICES) != 1:
        raise ApiError(
            400,
            'Cannot resolve the conflict: the request body must contain '
            f'exactly one of {", ".join(_CHOICES)}.',
        )
    kind, id, field = body.get('kind', 'image'), body['id'], body['field']
    records, rule = _data_api(call).records, policies.RESOLVE_CONFLICT
    if call.is_allowed_for_all_projects(rule):
        resolution: conflicts.SetValue | conflicts.KeepValue = (
            conflicts.SetValue(body['value'])
            if 'value' in body
            else conflicts.KeepValue(body.get('keep'))
        )
        with as_conflict(call.sees_details):
            conflicts.resolve(records, kind, id, field, resolution)
    else:
        _resolve_as_owner(call, _own_image(call, rule, kind, id), field)
    return {'kind': kind, 'id': id, 'field': field}


@ROUTES.add('GET /trash', policies.GET_TRASH, page('trash', _TRASHED), paged())
def list_trash(call: Call) -> Document:
    """List the images in the trash.

    The list omits an image if no site reports any of its data.
    """
    items = (
        {
            'id': image.id,
            'name': image.name,
            'owner': image.owner,
            'size': image.size,
            'deleted_by': image.deleted_by,
            'restorable': image.is_restorable,
            'kept_at': sorted(image.stored),
            'stored_bytes': sum(image.stored.values()),
            'expires_at': units.moment(int(image.expires_at * 1_000_000)),
        }
        for image in trash.list_images(_data_api(call).records)
        if image.stored
    )
    return call.page('trash', items, 'id')


@ROUTES.add(
    'POST /trash/{id}/restore',
    policies.RESTORE_TRASH,
    all_of(
        id=text('ID of the restored image.'),
        previous_id=text('ID of the deleted image.'),
        name=or_null(text('Name of the image.')),
    ),
    request=some_of(),
)
def restore_image(call: Call) -> Document:
    """Restore an image from the trash.

    The restored image is private and has a new ID. Returns HTTP 409 if the
    image is not in the trash or was already restored, if no site has its data,
    or if this site is neither the image's home nor a core site.
    """
    site = call.site
    with as_conflict(call.sees_details):
        restored = trash.restore(
            _data_api(call),
            call.path_argument,
            site.is_local,
            LiveDataFinder(site.agent),
        )
    return {
        'id': restored.id,
        'previous_id': call.path_argument,
        'name': resolved_values(restored).get('name'),
    }
