# SPDX-License-Identifier: Apache-2.0
"""Data API functions for the objects, properties and tags of metadata
definition namespaces.
"""

from typing import Any

from glance.common import exception

from glance_geo.db.calls.base import DataAPICalls
from glance_geo.db.calls.contents import NamespaceContents
from glance_geo.db.calls.namespace_rows import page, sort_rows


class _ContentCalls(DataAPICalls):
    """Base class for the functions of one kind of a namespace's contents."""

    _kind: str

    def __init__(self, *dependencies: Any):
        super().__init__(*dependencies)
        self._contents = NamespaceContents(self._records, self._kind)


class MetadefObjectCalls(_ContentCalls):
    """Data API functions for the objects of a metadata definition namespace
    (``metadef_object_*``).
    """

    _kind = 'object'

    def metadef_object_get_all(self, context, namespace_name):
        return self._contents.get_all(context, namespace_name)

    def metadef_object_get(self, context, namespace_name, object_name):
        return self._contents.get(context, namespace_name, object_name)

    def metadef_object_create(self, context, namespace_name, object_dict):
        return self._contents.add_one(context, namespace_name, object_dict)

    def metadef_object_update(
        self, context, namespace_name, object_id, object_dict
    ):
        return self._contents.update(
            context, namespace_name, object_id, object_dict
        )

    def metadef_object_delete(self, context, namespace_name, object_name):
        return self._contents.remove_one(context, namespace_name, object_name)

    def metadef_object_delete_namespace_content(self, context, namespace_name):
        return len(self._contents.remove(context, namespace_name, None))

    def metadef_object_count(self, context, namespace_name):
        return len(self.metadef_object_get_all(context, namespace_name))


class MetadefPropertyCalls(_ContentCalls):
    """Data API functions for the properties of a metadata definition namespace
    (``metadef_property_*``).
    """

    _kind = 'property'

    def metadef_property_get_all(self, context, namespace_name):
        return self._contents.get_all(context, namespace_name)

    def metadef_property_get(self, context, namespace_name, property_name):
        return self._contents.get(context, namespace_name, property_name)

    def metadef_property_create(self, context, namespace_name, property_dict):
        return self._contents.add_one(context, namespace_name, property_dict)

    def metadef_property_update(
        self, context, namespace_name, property_id, property_dict
    ):
        return self._contents.update(
            context, namespace_name, property_id, property_dict
        )

    def metadef_property_delete(self, context, namespace_name, property_name):
        return self._contents.remove_one(
            context, namespace_name, property_name
        )

    def metadef_property_delete_namespace_content(
        self, context, namespace_name
    ):
        return len(self._contents.remove(context, namespace_name, None))

    def metadef_property_count(self, context, namespace_name):
        return len(self.metadef_property_get_all(context, namespace_name))


class MetadefTagCalls(_ContentCalls):
    """Data API functions for the tags of a metadata definition namespace
    (``metadef_tag_*``).
    """

    _kind = 'label'

    def metadef_tag_get_all(
        self,
        context,
        namespace_name,
        filters=None,
        marker=None,
        limit=None,
        sort_key='created_at',
        sort_dir='desc',
    ):
        tags = self._contents.get_all(context, namespace_name)
        sort_rows(tags, sort_key, sort_dir, ('namespace_id', 'name'))
        if marker is not None and not any(row['id'] == marker for row in tags):
            raise exception.MetadefTagNotFound(
                message=f'Metadata tag not found for id {marker}'
            )
        return page(tags, marker, limit)

    def metadef_tag_get(self, context, namespace_name, name):
        return self._contents.get(context, namespace_name, name)

    def metadef_tag_create(self, context, namespace_name, tag_dict):
        return self._contents.add_one(context, namespace_name, tag_dict)

    def metadef_tag_create_tags(
        self, context, namespace_name, tag_list, can_append=False
    ):
        if not tag_list:
            return []
        return self._contents.add(
            context, namespace_name, tag_list, replace=not can_append
        )

    def metadef_tag_update(self, context, namespace_name, id, tag_dict):
        return self._contents.update(context, namespace_name, id, tag_dict)

    def metadef_tag_delete(self, context, namespace_name, name):
        return self._contents.remove_one(context, namespace_name, name)

    def metadef_tag_delete_namespace_content(self, context, namespace_name):
        return len(self._contents.remove(context, namespace_name, None))

    def metadef_tag_count(self, context, namespace_name):
        return len(self._contents.get_all(context, namespace_name))
