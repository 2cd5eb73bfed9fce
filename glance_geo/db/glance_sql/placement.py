# SPDX-License-Identifier: Apache-2.0
"""Applies the placement rules to writes through Glance's SQL data API.

The rules are those of every other backend (``db.calls.placement``). This
module converts a call's arguments to the field changes that the rules expect,
and adds the result to the same call (``extra_fields``).
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance.db import utils as db_utils

from glance_geo.core import errors
from glance_geo.core.placement import defaults, policy
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import PROPERTIES, TAGS
from glance_geo.core.records.site_properties import property_fields
from glance_geo.db.calls import baselines, error_mapping, rows
from glance_geo.db.calls.image_values import column_values, stored_properties
from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.glance_sql import extra_fields, records

_DERIVED_FIELDS = (defaults.FIELD,)
_DELETED_STATUSES = ('deleted', 'pending_delete')


def _for_users(image: Any) -> Any:
    """Hide an image's internal properties, and add the computed one."""
    image['properties'] = [
        row
        for row in image['properties']
        if not extra_fields.is_reserved(row['name'])
    ]
    rows.add_fingerprint(image)
    return image


def _user_properties(values: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: value
        for name, value in stored_properties(
            values.get('properties', {})
        ).items()
        if not extra_fields.is_reserved(name)
    }


def _upload_site(image: Mapping[str, Any]) -> str | None:
    return records.upload_site(
        location.get('metadata') for location in image.get('locations') or ()
    )


class PlacementAPI:
    """Proxy for Glance's SQL data API that validates placement properties, and
    applies default placements.

    Writes raise the HTTP errors of ``ImagePlacement.derive_changes``, and
    ``HTTPServiceUnavailable`` if the list of sites cannot be read.

    :param api: Glance's SQL data API, or a wrapper around it
    :param site: name of the local site
    :param placement: returns the rules; called only by writes, so that
        glance-api can start while the database is unreachable
    """

    def __init__(
        self, api: Any, site: str, placement: Callable[[], ImagePlacement]
    ):
        self._api = api
        self._site = site
        self._placement = placement

    def __getattr__(self, name: str) -> Any:
        return getattr(self._api, name)

    # -- reading ----------------------------------------------------------
    def image_get(self, *arguments: Any, **options: Any) -> Any:
        image = _for_users(self._api.image_get(*arguments, **options))
        baselines.attach(image)
        return image

    def image_get_all(self, *arguments: Any, **options: Any) -> Any:
        images = self._api.image_get_all(*arguments, **options)
        return [_for_users(image) for image in images]

    # -- writing ----------------------------------------------------------
    def image_create(
        self, context: Any, values: Any, v1_mode: bool = False
    ) -> Any:
        try:
            fields = self._placement().fields_for_new_image(
                context,
                values.get('id', ''),
                {'visibility': 'shared'} | self._changes({}, values),
                values.get('properties', {}),
            )
        except errors.GeoError as error:
            raise self._http_error(error) from error
        properties = {
            name: data['value']
            for _, name, data in property_fields(fields, self._site)
            if not extra_fields.is_reserved(name)
        } | _derived_properties(fields)
        return _for_users(
            self._api.image_create(
                context, {**values, 'properties': properties}, v1_mode=v1_mode
            )
        )

    def image_update(
        self,
        context: Any,
        image_id: str,
        values: Any,
        purge_props: bool = False,
        from_state: str | None = None,
        v1_mode: bool = False,
        atomic_props: Iterable[str] | None = None,
    ) -> Any:
        properties = _user_properties(values)
        baseline = baselines.baseline_for_save(image_id, values)
        preserved = {*(atomic_props or ())}
        derived = {}
        if values.get('status') not in _DELETED_STATUSES:
            current = self._read_fields(context, image_id)
            stored = image_fields.present_properties(current)
            # Glance saves every property as the request once read it. An
            # upload must not undo, or be refused for, a change of placement
            # that another user made in the meantime.
            untouched = baseline.untouched_properties(properties, stored)
            changes = self._changes(current, values)
            changes |= image_fields.property_changes(
                current,
                properties,
                self._site,
                purge_props,
                preserved | {*filter(_is_placement, untouched)},
            )
            derived = self._derive(context, image_id, current, changes)
            # Write only the placement properties that were just checked.
            preserved |= {
                name
                for name in (*policy.PROPERTIES, *properties, *stored)
                if _is_placement(name)
                and PROPERTIES.field(name) not in changes
            }
            preserved.add(extra_fields.PROPERTY_NAMES[extra_fields.HOME])
        image = self._api.image_update(
            context,
            image_id,
            {**values, 'properties': properties | derived},
            purge_props=purge_props,
            from_state=from_state,
            v1_mode=v1_mode,
            atomic_props=preserved,
        )
        baseline.remember({}, properties, None)
        return _for_users(image)

    def image_tag_set_all(
        self, context: Any, image_id: str, tags: Any
    ) -> None:
        # Glance's API changes tags only through this call. The default is
        # stored first: after a failure, a repeated request would find the tags
        # unchanged and select no default.
        if self._rules().depends_on_tags:
            current = self._read_fields(context, image_id)
            changes = image_fields.tag_changes(current, tags, 0)
            derived = self._derive(context, image_id, current, changes)
            if derived != _derived_properties(current):
                self._api.image_update(
                    context, image_id, {'properties': derived}
                )
        self._api.image_tag_set_all(context, image_id, tags)

    # -- conversion to record fields --------------------------------------
    def _read_fields(self, context: Any, image_id: str) -> dict[str, Any]:
        """Return the fields of a stored image that the rules depend on."""
        # Only administrators see the locations of a deactivated image.
        image = self._api.image_get(context.elevated(), image_id)
        fields = records.image_values(
            image,
            [row for row in image['properties'] if not row['deleted']],
            _upload_site(image),
        )
        if self._rules().depends_on_tags:
            tags = self._api.image_tag_get_all(context, image_id)
            fields |= {TAGS.field(tag): [0, 0] for tag in tags}
        return fields

    @staticmethod
    def _changes(
        current: Mapping[str, Any], values: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return the field changes for a call's columns and locations."""
        columns = db_utils.ensure_image_dict_v2_compliant(dict(values))
        changes = image_fields.image_changes(current, column_values(columns))
        if not current.get('home') and (site := _upload_site(values)):
            changes['home'] = site
        return changes

    def _derive(
        self,
        context: Any,
        image_id: str,
        current: Mapping[str, Any],
        changes: Mapping[str, Any],
    ) -> dict[str, str]:
        """Validate a write, and return the reserved properties to save.

        Unchanged fields are included. Glance overwrites all columns, so after
        concurrent writes the fields then match the write that won.
        """
        try:
            derived = self._placement().derive_changes(
                context, image_id, current, changes
            )
        except errors.GeoError as error:
            raise self._http_error(error) from error
        return _derived_properties({**current, **derived})

    def _rules(self) -> ImagePlacement:
        try:
            return self._placement()
        except errors.GeoError as error:
            raise self._http_error(error) from error

    def _http_error(self, error: Exception) -> Exception:
        return error_mapping.to_http_error('placement', error, self._site)


def _is_placement(name: str) -> bool:
    return name.startswith(policy.PREFIX)


def _derived_properties(fields: Mapping[str, Any]) -> dict[str, str]:
    return extra_fields.to_properties(
        {name: fields[name] for name in _DERIVED_FIELDS if name in fields}
    )
