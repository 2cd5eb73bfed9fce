# SPDX-License-Identifier: Apache-2.0
"""Permission checks for metadata definition namespaces."""

from collections.abc import Mapping
from typing import Any

from glance.common import exception

from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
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
    """Reads metadata definition namespaces and checks that the caller may see
    them.
    """

    def __init__(self, records: RecordStore):
        self._records = records

    def require_visible(
        self, context: Any, name: str, record: Record | None
    ) -> Record:
        """Check that the caller may see a namespace, and return its record.

        :param record: the namespace's record, or None if it does not exist
        :raises MetadefNamespaceNotFound: the namespace does not exist or is
            deleted
        :raises MetadefForbidden: the namespace is not visible to the caller
        """
        if record is None or resolved_values(record).get('deleted'):
            raise exception.MetadefNamespaceNotFound(namespace_name=name)
        if not _is_visible(context, namespace_row(record)):
            raise exception.MetadefForbidden(
                f'Forbidding request, metadata definition namespace={name} '
                f'is not visible.'
            )
        return record

    def find(self, context: Any, name: str) -> Record:
        """Return the record of the metadata definition namespace with this
        name.

        :raises MetadefNamespaceNotFound: the namespace does not exist or is
            deleted
        :raises MetadefForbidden: the namespace is not visible to the caller
        """
        return self.require_visible(
            context, name, self._records.get('namespace', name)
        )

    def find_by_id(
        self, context: Any, namespace_id: int
    ) -> tuple[Entry, Record]:
        """Return the backend entry and the decoded record of the namespace
        with this ID.

        :raises MetadefNamespaceNotFound: the namespace does not exist or is
            deleted
        :raises MetadefForbidden: the namespace is not visible to the caller
        """
        for entry, record in self._records.find_by_prefix(
            'namespace.id', index_terms.ordered(namespace_id)
        ):
            if not resolved_values(record).get('deleted'):
                return entry, self.require_visible(context, record.id, record)
        raise exception.MetadefNamespaceNotFound(
            f'Metadata definition namespace not found for id={namespace_id}'
        )
