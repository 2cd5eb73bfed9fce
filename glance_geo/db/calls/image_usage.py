# SPDX-License-Identifier: Apache-2.0
"""Data API functions that report a project's usage for Glance's quotas."""

import itertools
from collections.abc import Iterator

from glance.common import exception

from glance_geo.core import decisions
from glance_geo.core.images.image_info import (
    ImageInfo,
    has_active_user,
    read_stored_image,
)
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas.lookup import reports_of_sites
from glance_geo.db.calls import rows
from glance_geo.db.calls.base import DataAPICalls
from glance_geo.db.records import index_terms

_UNCOUNTED_STATUSES = ('killed', 'deleted', 'pending_delete')


class UsageCalls(DataAPICalls):
    """Data API functions that report the bytes and the number of images that a
    project uses, for Glance's quotas (``user_get_*``).
    """

    def user_get_storage_usage(self, context, owner_id, image_id=None):
        """Return the bytes of storage that a project's images use.

        An image counts once per location. Locations at all sites are included,
        because a replica in a site-local store also uses space. An image in
        the trash counts once if a node may not purge it early.

        :param image_id: an image to exclude from the sum
        """
        if image_id is not None and len(image_id) > 36:
            raise exception.ImageNotFound()
        used = 0
        for record in self._walk(owner_id):
            values = resolved_values(record)
            columns = image_fields.image_columns(record.id, values)
            if (
                record.id != image_id
                and columns['status'] not in _UNCOUNTED_STATUSES
            ):
                used += max(0, columns['size'] or 0) * sum(
                    not data['removed'] for _, data in LOCATIONS.of(values)
                )
        deleted = index_terms.project_index(owner_id, is_deleted=True)
        for record in self._records.walk(deleted, b'image/', b'image0'):
            image_info = read_stored_image(self._records, record)
            if image_info.trashed and self._is_retained(image_info):
                used += max(0, image_info.size or 0)
        return used

    def _is_retained(self, image_info: ImageInfo) -> bool:
        """Return True if an image in the trash occupies its space for the
        whole trash period, and has not been restored.
        """
        records = self._records
        if has_active_user(records, image_info):
            return False
        # Only the chunk store purges early.
        if image_info.files or image_info.site_local:
            return True
        edge_sites = decisions.deleting_edge_sites(records, image_info)
        if not image_info.manifests or not edge_sites:
            return False
        if edge_sites != {records.site}:
            return True
        # This edge site deleted the image, so only other sites must keep it.
        others = (s for s in records.list('site') if s.id != records.site)
        return bool(reports_of_sites(records, image_info, others))

    def _walk(self, owner_id: str) -> Iterator[Record]:
        return self._records.walk(
            f'image.created_at/{index_terms.owner_scope(owner_id)}'
        )

    def _owned_images(self, owner_id: str) -> list[Row]:
        images = (
            rows.image_row(record, self._records.site, True)
            for record in self._walk(owner_id)
        )
        return [
            row for row in images if row['status'] not in _UNCOUNTED_STATUSES
        ]

    @staticmethod
    def _is_copying(row: Row) -> bool:
        return any(
            prop['name'] == 'os_glance_importing_to_stores' and prop['value']
            for prop in row['properties']
            if not prop['deleted']
        )

    def user_get_staging_usage(self, context, owner_id):
        owned = self._owned_images(owner_id)
        importing = [
            row for row in owned if row['status'] in ('uploading', 'importing')
        ]
        copying = [
            row
            for row in owned
            if row not in importing and self._is_copying(row)
        ]
        return sum(
            row['size']
            for row in itertools.chain(importing, copying)
            if (row['size'] or 0) > 0
        )

    def user_get_image_count(self, context, owner_id):
        return len(self._owned_images(owner_id))

    def user_get_uploading_count(self, context, owner_id):
        owned = self._owned_images(owner_id)
        return sum(
            row['status'] in ('saving', 'uploading', 'importing')
            or self._is_copying(row)
            for row in owned
        )
