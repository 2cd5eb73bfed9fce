# SPDX-License-Identifier: Apache-2.0
"""What a user's write does to where an image is to be: it is refused, or the
operator's own rules are added to it."""

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

import webob.exc

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults, policy, quota
from glance_geo.core.placement.defaults import DefaultPlacement
from glance_geo.core.placement.quota import DemandCounter, ReplicaQuotas
from glance_geo.core.records.families import PROPERTIES, TAGS
from glance_geo.core.records.image_fields import (
    image_columns,
    present_properties,
    tags,
)
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.db import policies
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore
from glance_geo.db.records.usage import Tally

# A default that asks for them is looked for again when they change: images
# are often made public once they have been tried.
_ASKED_AGAIN = ('owner', 'visibility')


@dataclasses.dataclass(frozen=True)
class Placing:
    """What a site's operator says of where users' images are to be.

    :ivar defaults: for those that do not say it; the first that fits counts
    :ivar allowances: how much projects may ask of other sites
    """

    defaults: Sequence[DefaultPlacement] = ()
    allowances: ReplicaQuotas = ReplicaQuotas()


ANYWHERE = Placing()
"""The operator says nothing."""


class _TooMuch(Exception):
    """A project's images would ask for more copies than it may have.

    :ivar is_new: this write asks for them, and not one before
    """

    def __init__(self, why: str, is_new: bool):
        super().__init__(why)
        self.is_new = is_new


def _triggers(rules: Sequence[DefaultPlacement]) -> set[str]:
    """Return the fields whose change selects an image's default again."""
    fields = set(_ASKED_AGAIN)
    for rule in rules:
        fields.update(rule.conditions.keys() & {'protected', 'os_hidden'})
        if defaults.TAG in rule.conditions:
            fields.add(TAGS.field(rule.conditions[defaults.TAG]))
    return fields


class ImagePlacement:
    """Looks at the writes of one site's users."""

    def __init__(self, records: RecordStore, placing: Placing):
        self._records = records
        self._placing = placing
        self._copies = Tally(self._asked)
        self._triggers = _triggers(placing.defaults)

    def follows(
        self,
        context: Any,
        image_id: str,
        current: Mapping[str, Any],
        changes: Mapping[str, Any],
    ) -> dict[str, Any]:
        """Return the changes that follow from a write.

        :param current: the record's shown values; empty for a new image
        :param changes: the write's
        :raises HTTPBadRequest, HTTPForbidden: saying why it can't be
        """
        placed = {
            PROPERTIES.name(field): data
            for field, data in changes.items()
            if field.startswith(PROPERTIES.field(policy.PREFIX))
        }
        if placed:
            image = image_columns(image_id, current or changes)
            self._check(context, image, placed)
        found = self._by_default(image_id, current, changes)
        try:
            return {**found, **self._refused(current, {**changes, **found})}
        except _TooMuch as error:
            # What nobody asked for now is not refused, but not followed. So is
            # an image that comes with its bits, as from the trash.
            if not (current and placed and error.is_new):
                return {**found, quota.FIELD: str(error)}
            raise webob.exc.HTTPForbidden(
                explanation=f'Image {image_id}: {error}. Ask for fewer copies'
            ) from error

    def check_upload(self, record: Record) -> None:
        """Check that this site may accept new data for an image.

        :raises HTTPForbidden: the site is outside the image's ``geo_zones``
        """
        placement = decisions.Placement(self._records, read_image_info(record))
        try:
            placement.check_upload(self._records.site)
        except errors.PlacementForbidden as error:
            raise webob.exc.HTTPForbidden(explanation=str(error)) from error

    def _check(
        self, context: Any, image: Mapping[str, Any], placed: Mapping[str, Any]
    ) -> None:
        """Refuse a placement that can't be meant, or is not for the caller.

        :param image: as it was, or is to be
        :param placed: property -> what the write makes of it
        """
        wrong = policy.validate_properties(
            {
                name: data['value']
                for name, data in placed.items()
                if not data['removed']
            },
            self._sites(),
        )
        if wrong is not None:
            raise webob.exc.HTTPBadRequest(
                explanation=f'Image {image["id"]}: {wrong}'
            )
        policies.check_placement(
            context,
            {name: image.get(name) for name in ('id', 'owner', 'visibility')},
        )

    def _sites(self) -> dict[str, str]:
        """Return the sites that take part -> their zones."""
        return {
            self._records.site: '',
            **decisions.zones(self._records.list('site')),
        }

    def _by_default(
        self,
        image_id: str,
        current: Mapping[str, Any],
        changes: Mapping[str, Any],
    ) -> dict[str, Any]:
        if not self._placing.defaults or (
            current and self._triggers.isdisjoint(changes)
        ):
            return {}
        after = {
            name: value
            for name, value in {**current, **changes}.items()
            if value is not REMOVED
        }
        found = defaults.select_default(
            self._placing.defaults,
            {
                **present_properties(after),
                **image_columns(image_id, after),
                'tags': tags(after),
            },
            self._records.site,
        )
        before = current.get(defaults.FIELD) or {}
        if (found or {}).get('sets') == before.get('sets'):
            return {}
        return {defaults.FIELD: found}

    def _refused(
        self, current: Mapping[str, Any], changes: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return the change by which an image gets the copies that it was
        refused before, if it was.

        :raises _TooMuch: it asks for more than its project may have
        """
        before = current.get(quota.FIELD)
        if not (before or self._placing.allowances.is_enabled):
            return {}
        after = {**current, **changes, quota.FIELD: None}
        owner = after.get('owner')
        had = (
            decisions.asked(current) if current.get('owner') == owner else None
        )
        wanted = decisions.asked(after)
        limit = self._placing.allowances.of(owner)
        if owner and limit and wanted != had:
            counted = DemandCounter(self._sites())
            more = counted.bytes(wanted) - counted.bytes(had)
            used = self._copies.add(owner, more, limit) if more > 0 else None
            if used is not None:
                earlier = decisions.asked({**current, quota.FIELD: None})
                raise _TooMuch(
                    quota.quota_exceeded_message(limit, used, more),
                    counted.bytes(wanted) > counted.bytes(earlier),
                )
        return {quota.FIELD: REMOVED} if before else {}

    def _asked(self, owner: str) -> int:
        """Return the bytes that a project's images ask for at other sites."""
        counted = DemandCounter(self._sites())
        return sum(
            counted.bytes(quota.from_term(term))
            for term, _ in self._records.engine.scan(
                index_terms.copies_index(owner)
            )
        )
