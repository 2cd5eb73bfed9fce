# SPDX-License-Identifier: Apache-2.0
"""Applies the placement rules to writes through Glance's SQL data API.

The rules are those of every other backend (``db.calls.placement``). This
module converts a call's arguments to the field changes that the rules expect,
and adds the result to the same call (``extra_fields``).

As on the other backends, a save writes only what its request has changed
(``db.calls.baselines``). Glance would write every value as it was read, so a
request that waited for the database would undo an upload at another site.
"""

import dataclasses
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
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
    """Hide an image's internal properties, and add the computed ones."""
    image['properties'] = [
        row
        for row in image['properties']
        if not extra_fields.is_reserved(row['name'])
    ]
    rows.add_inheritance_markers(image)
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


@dataclasses.dataclass(frozen=True)
class _AllExcept:
    """The set of all property names, except for some."""

    names: Container[str]

    def __contains__(self, name: object) -> bool:
        return name not in self.names


@dataclasses.dataclass(frozen=True)
class _TagChanges:
    """Makes Glance's ``image_tag_set_all`` change only some tags.

    In one transaction, that function adds the tags that its argument yields,
    and removes the stored tags that its argument does not contain.
    """

    added: Iterable[str]
    removed: Container[str]

    def __iter__(self) -> Iterator[str]:
        return iter(self.added)

    def __contains__(self, tag: object) -> bool:
        return tag not in self.removed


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

    def image_tag_get_all(self, context: Any, image_id: str) -> Any:
        tags = self._api.image_tag_get_all(context, image_id)
        baselines.pop_last_read(image_id).tags = set(tags)
        return tags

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
        image = self._api.image_create(
            context, {**values, 'properties': properties}, v1_mode=v1_mode
        )
        baselines.remember_creation(image['id'])
        return _for_users(image)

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
        preserved: Container[str] = {*(atomic_props or ())}
        changed = {**values, 'properties': properties}
        if values.get('status') not in _DELETED_STATUSES:
            changed, preserved = self._merge(
                context,
                image_id,
                changed,
                baseline,
                purge_props,
                {*(atomic_props or ())},
            )
        saved = values, properties, values.get('locations')
        try:
            image = self._api.image_update(
                context,
                image_id,
                changed,
                purge_props=purge_props,
                from_state=from_state,
                v1_mode=v1_mode,
                atomic_props=preserved,
            )
        except BaseException:
            baseline.remember_attempt(*saved)
            raise
        baseline.remember(*saved)
        baselines.remember_save(baseline)
        return _for_users(image)

    def _merge(
        self,
        context: Any,
        image_id: str,
        values: dict[str, Any],
        baseline: baselines.ImageBaseline,
        purge_props: bool,
        atomic_props: set[str],
    ) -> tuple[dict[str, Any], Container[str]]:
        """Validate a save; return (values to write, properties to keep)."""
        image, current = self._read(context, image_id)
        properties = values['properties']
        stored = image_fields.present_properties(current)
        changed = baseline.changed_columns(values)
        if locations := changed.pop('locations', None):
            merged = baseline.merged_locations(locations, image['locations'])
            if merged != image['locations']:
                changed['locations'] = merged
        touched = baseline.touched_properties(properties)
        if touched is None:
            touched = {*properties, *stored}
        touched -= atomic_props
        changes = self._changes(current, changed)
        changes |= image_fields.property_changes(
            current,
            properties,
            self._site,
            purge_props,
            {*properties, *stored} - touched,
        )
        derived = self._derive(context, image_id, current, changes)
        # Write only the geo_* properties that were just checked.
        writable = {
            name
            for name in touched
            if not name.startswith(policy.PREFIX)
            or PROPERTIES.field(name) in changes
        } | derived.keys()
        changed['properties'] = properties | derived
        return changed, _AllExcept(writable)

    def image_tag_set_all(
        self, context: Any, image_id: str, tags: Any
    ) -> None:
        # Glance's API changes tags only through this call. The default is
        # stored first: after a failure, a repeated request would find the tags
        # unchanged and select no default.
        baseline, tags = baselines.pop_last_save(image_id), list(tags)
        if baseline.tags == set(tags):
            return
        if self._rules().depends_on_tags:
            _, current = self._read(context, image_id)
            merged = baseline.merged_tags(tags, image_fields.tags(current))
            changes = image_fields.tag_changes(current, merged, 0)
            if derived := self._derive(context, image_id, current, changes):
                self._api.image_update(
                    context, image_id, {'properties': derived}
                )
        to_save = tags
        if (read := baseline.tags) is not None:
            added = [tag for tag in tags if tag not in read]
            to_save = _TagChanges(added, read - {*tags})
        self._api.image_tag_set_all(context, image_id, to_save)
        baseline.tags = set(tags)

    # -- conversion to record fields --------------------------------------
    def _read(self, context: Any, image_id: str) -> tuple[Any, dict[str, Any]]:
        """Return a stored image, and its fields that the rules depend on."""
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
        return image, fields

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
        """Validate a write, and return the reserved properties it changes."""
        try:
            derived = self._placement().derive_changes(
                context, image_id, current, changes
            )
        except errors.GeoError as error:
            raise self._http_error(error) from error
        return _derived_properties(derived)

    def _rules(self) -> ImagePlacement:
        try:
            return self._placement()
        except errors.GeoError as error:
            raise self._http_error(error) from error

    def _http_error(self, error: Exception) -> Exception:
        return error_mapping.to_http_error('placement', error, self._site)


def _derived_properties(fields: Mapping[str, Any]) -> dict[str, str]:
    return extra_fields.to_properties(
        {name: fields[name] for name in _DERIVED_FIELDS if name in fields}
    )
