# SPDX-License-Identifier: Apache-2.0
"""Who may see a namespace of metadata definitions."""

from collections.abc import Mapping
from typing import Any

from glance.common import exception

from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import shown
from glance_geo.db.calls.namespace_rows import namespace_row
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore


def _is_visible(context: Any, row: Mapping[str, Any]) -> bool:
    return (
        context.is_admin
        or row['owner'] is None
        or row['visibility'] == 'public'
        or (context.owner is not None and context.owner == row['owner'])
    )


class NamespaceAccess:
    """A site's namespaces, as callers may see them."""

    def __init__(self, records: RecordStore):
        self._records = records

    def checked(
        self, context: Any, name: str, record: Record | None
    ) -> Record:
        """Return the record if the caller may see the namespace.

        :param record: as it was read; None: there is none
        :raises MetadefNamespaceNotFound, MetadefForbidden:
        """
        if record is None or shown(record).get('deleted'):
            raise exception.MetadefNamespaceNotFound(namespace_name=name)
        if not _is_visible(context, namespace_row(record)):
            raise exception.MetadefForbidden(
                f'Forbidding request, metadata definition namespace={name} '
                f'is not visible.'
            )
        return record

    def find(self, context: Any, name: str) -> Record:
        """Return the record of a namespace that the caller may see.

        :raises MetadefNamespaceNotFound, MetadefForbidden:
        """
        return self.checked(
            context, name, self._records.get('namespace', name)
        )

    def find_by_id(
        self, context: Any, namespace_id: int
    ) -> tuple[Entry, Record]:
        for entry, record in self._records.found(
            'namespace.id', index_terms.ordered(namespace_id)
        ):
            if not shown(record).get('deleted'):
                return entry, self.checked(context, record.id, record)
        raise exception.MetadefNamespaceNotFound(
            f'Metadata definition namespace not found for id={namespace_id}'
        )
