# SPDX-License-Identifier: Apache-2.0
"""Data API functions that list images and manage image tags."""

from collections.abc import Iterator, Mapping
from typing import Any

from glance.common import exception
from glance.db import utils as db_utils

from glance_geo import green
from glance_geo.core.records import image_fields, trash
from glance_geo.core.records.families import TAGS
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls import baselines
from glance_geo.db.calls.base import (
    DataAPICalls,
    check_4byte,
    not_found,
    now_us,
)
from glance_geo.db.calls.image_access import ImageAccess
from glance_geo.db.lists import planner
from glance_geo.db.lists.filters import (
    SortOrder,
    compile_filters,
    resolve_repeated_filters,
    visibility_check,
)
from glance_geo.db.lists.search import Accept, ImageSearch
from glance_geo.db.records import index_terms


class ImageListCalls(DataAPICalls):
    """Implements ``image_get_all``, the data API function that lists
    images.
    """

    def __init__(self, *dependencies: Any):
        super().__init__(*dependencies)
        self._access = ImageAccess(self._records, self._scheme)

    def image_get_all(
        self,
        context,
        filters=None,
        marker=None,
        limit=None,
        sort_key=None,
        sort_dir=None,
        member_status='accepted',
        is_public=None,
        admin_as_user=False,
        return_tag=False,
        v1_mode=False,
    ):
        filters, repeated_filters = resolve_repeated_filters(filters or {})
        visibility = filters.pop('visibility', None)
        show_deleted = bool(
            'changes-since' in filters or filters.get('deleted', False)
        )
        is_scrub = show_deleted and filters.get('status') == 'pending_delete'
        checks = compile_filters(filters, is_public)
        for name, value in repeated_filters:
            checks += compile_filters({name: value}, None)
        order = SortOrder.from_request(sort_key, sort_dir)
        is_regular_user = not context.is_admin or admin_as_user
        members: dict[str, list[Row]] = {}
        is_listed = visibility_check(
            context.owner,
            is_regular_user,
            visibility,
            member_status,
            lambda row: members[row['id']],
        )

        def accept(record: Record) -> Row | None:
            if is_scrub and trash.is_kept(
                record, self._records.trash_since_us
            ):
                return None  # Glance's scrubber would delete the data.
            row = self._access.to_row(
                context, record, show_deleted=show_deleted, with_tags=True
            )
            members[record.id] = [
                membership
                for membership in image_fields.memberships(record)
                if not membership['deleted']
            ]
            if is_listed(row) and all(check(row) for check in checks):
                return row
            return None

        def check_marker(record: Record | None) -> Row:
            return self._access.to_row(
                context,
                self._access.require_visible(
                    context, marker, record, show_deleted
                ),
            )

        # Glance includes deleted images unless the "deleted" filter excludes
        # them.
        if (
            filters.get('deleted', True) is not False
            or order.keys[0] not in index_terms.IMAGE_SORT_KEYS
        ):
            page = self._list_by_scan(
                filters, order, accept, marker, check_marker
            )[:limit]
        else:
            plan = planner.plan(
                filters,
                order,
                planner.scopes(
                    context.owner, is_regular_user, visibility, member_status
                ),
            )
            page = ImageSearch(
                self._records,
                plan,
                order,
                accept,
                limit,
                None if marker is None else f'image/{marker}',
            ).run(check_marker)
        return [self._format_row(row, return_tag, v1_mode) for row in page]

    def _list_by_scan(
        self,
        filters: Mapping[str, Any],
        order: SortOrder,
        accept: Accept,
        marker: str | None,
        check_marker: Any,
    ) -> list[Row]:
        """List images with a full scan.

        This slow path serves lists that include deleted images or are sorted
        by a column without an index. Neither the API nor the operator's tools
        request such lists regularly.
        """
        marker_row = None
        if marker is not None:
            marker_row = check_marker(self._records.get('image', marker))

        def candidates() -> Iterator[Record]:
            if not filters.get('deleted'):
                yield from self._records.walk('image.created_at')
            if filters.get('deleted', True) is not False:
                yield from self._records.walk('image.deleted')

        matches = [
            row
            for record in green.cooperative(candidates())
            if (row := accept(record)) is not None
            and (marker_row is None or order.is_after(row, marker_row))
        ]
        order.sort(matches)
        return matches

    @staticmethod
    def _format_row(row: Row, return_tag: bool, v1_mode: bool) -> Any:
        if not return_tag:
            del row['tags']
        return db_utils.mutate_image_dict_to_v1(row) if v1_mode else row


class TagCalls(DataAPICalls):
    """Data API functions for image tags (``image_tag_*``).

    If one site adds a tag while another site removes it, the addition wins.
    """

    def _tags(self, image_id: str) -> list[str]:
        if len(image_id) > 36:
            raise exception.ImageNotFound()
        record = self._records.get('image', image_id)
        values = {} if record is None else resolved_values(record)
        if (values.get('deletion') or {}).get('deleted'):
            return []
        return image_fields.tags(values)

    def _with_placement(
        self, context: Any, record: Record, changes: dict[str, Any]
    ) -> dict[str, Any]:
        """Add the default placement that the changed tags select to
        ``changes``.
        """
        return changes | self._placement.derive_changes(
            context, record.id, resolved_values(record), changes
        )

    def image_tag_get_all(self, context, image_id):
        tags = self._tags(image_id)
        baselines.pop_last_read(image_id).tags = set(tags)
        return tags

    def image_tag_set_all(self, context, image_id, tags):
        baseline, tags = baselines.pop_last_save(image_id), list(tags)
        # Glance calls this function after every save. If the caller changed no
        # tag, the merge keeps the stored tags, so they need not be read.
        if baseline.tags == set(tags):
            return

        def change(stored: Any) -> dict[str, Any] | None:
            if stored is None:
                raise not_found(image_id)
            current, now = resolved_values(stored), self._records.clock.next()
            merged = baseline.merged_tags(tags, image_fields.tags(current))
            changes = image_fields.tag_changes(current, merged, now)
            if changes and baseline.kept_updated_at:
                changes['updated_at'] = now_us()
            return (
                self._with_placement(context, stored, changes)
                if changes
                else None
            )

        self._update_image(image_id, change)
        baseline.tags = set(tags)

    def image_tag_create(self, context, image_id, value):
        check_4byte(value)
        baselines.remember_save(None)

        def change(stored: Any) -> dict[str, Any] | None:
            if stored is None:
                raise not_found(image_id)
            if TAGS.field(value) in stored.fields:
                return None
            return self._with_placement(
                context,
                stored,
                {TAGS.field(value): [self._records.clock.next(), 0]},
            )

        self._update_image(image_id, change)
        return value

    def image_tag_delete(self, context, image_id, value):
        def change(stored: Any) -> dict[str, Any]:
            if stored is None or TAGS.field(value) not in stored.fields:
                raise exception.NotFound()
            return self._with_placement(
                context, stored, {TAGS.field(value): REMOVED}
            )

        self._update_image(image_id, change)
