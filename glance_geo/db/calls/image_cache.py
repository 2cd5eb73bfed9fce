# SPDX-License-Identifier: Apache-2.0
"""Data API functions for Glance's centralized image cache database.

The data is local to a site and is never replicated. Each node has one
document, which contains the node's ID and its cached images by image ID.
"""

import datetime
from collections.abc import Callable, Iterable
from typing import Any

import msgpack
from glance.common import exception
from oslo_utils import timeutils

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Term
from glance_geo.core.records import image_fields
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.db.calls.base import DataAPICalls, check_4byte
from glance_geo.db.records import index_terms

_INDEX = 'local.cache_nodes'
_ATTEMPTS = 100


def _to_microseconds(value: datetime.datetime | None) -> int:
    return image_fields.to_us(value or timeutils.utcnow()) or 0


def _to_cache_timestamp(at_us: int) -> float:
    """Convert microseconds to a timestamp as Glance's cache does: the naive
    UTC time is interpreted as local time.
    """
    at = image_fields.from_us(at_us)
    assert at is not None
    return at.timestamp()


class ImageCacheCalls(DataAPICalls):
    """Data API functions that track which images each node has in Glance's
    image cache, and their hit counts.
    """

    def _node(self, url: str) -> tuple[dict[str, Any] | None, Any]:
        entry = self._records.backend.get(f'local/cache/{url}')
        if entry is None:
            return None, None
        # Any sibling is acceptable, because cache counters are only estimates.
        return msgpack.unpackb(max(entry.values)), entry.token

    def _store(self, url: str, node: dict[str, Any], token: Any) -> None:
        self._records.backend.put(
            f'local/cache/{url}',
            msgpack.packb(node),
            token,
            [Term(_INDEX, url.encode())],
        )

    def _change_node(
        self, url: str, change: Callable[[dict[str, Any]], None]
    ) -> None:
        for _ in range(_ATTEMPTS):
            node, token = self._node(url)
            if node is None:
                return
            change(node['images'])
            try:
                return self._store(url, node, token)
            except errors.StaleToken:
                continue
        raise errors.BackendUnavailable(
            f'cannot update the image cache entries of node {url}: too many '
            'concurrent updates; try again'
        )

    def node_reference_get_by_url(self, context, node_reference_url):
        node, _ = self._node(node_reference_url)
        if node is None:
            raise exception.NotFound(
                f'The node reference {node_reference_url} was not found.'
            )
        return Row(
            node_reference_id=node['id'], node_reference_url=node_reference_url
        )

    def node_reference_create(self, context, node_reference_url):
        check_4byte(node_reference_url)
        try:
            self._store(
                node_reference_url,
                {
                    'id': image_fields.stable_id('node', node_reference_url),
                    'images': {},
                },
                None,
            )
        except errors.StaleToken:
            raise exception.Duplicate() from None
        return self.node_reference_get_by_url(context, node_reference_url)

    def _images(self, url: str) -> dict[str, Any]:
        node, _ = self._node(url)
        return {} if node is None else node['images']

    def _deleted_ids(self, images: Iterable[str]) -> set[str]:
        """Return the IDs among ``images`` that belong to deleted images.

        If another site deletes an image, the node's agent removes the cached
        file without updating these documents.
        """
        return {
            record.id
            for record in self._records.states(
                [f'image/{image_id}' for image_id in images]
            )
            if isinstance(record, Record)
            and index_terms.deletion_time(record) is not None
        }

    def get_hit_count(self, context, image_id, node_reference_url):
        return (
            self._images(node_reference_url).get(image_id, {}).get('hits', 0)
        )

    def get_cached_images(self, context, node_reference_url):
        images = self._images(node_reference_url)
        deleted = self._deleted_ids(images)
        return [
            {
                'id': image['id'],
                'image_id': image_id,
                'last_accessed': _to_cache_timestamp(image['accessed']),
                'last_modified': _to_cache_timestamp(image['modified']),
                'size': image['size'],
                'hits': image['hits'],
                'checksum': image['checksum'],
            }
            for image_id, image in images.items()
            if image_id not in deleted
        ]

    def get_cached_nodes(self, context, image_id):
        return [
            term.decode()
            for term, _ in self._records.backend.scan(_INDEX)
            if image_id in self._images(term.decode())
        ]

    def delete_all_cached_images(self, context, node_reference_url):
        self._change_node(node_reference_url, dict.clear)

    def delete_cached_image(self, context, image_id, node_reference_url):
        self._change_node(
            node_reference_url, lambda images: images.pop(image_id, None)
        )

    def get_least_recently_accessed(self, context, node_reference_url):
        images = self._images(node_reference_url)
        return min(
            images,
            key=lambda image_id: images[image_id]['accessed'],
            default=None,
        )

    def is_image_cached_for_node(self, context, node_reference_url, image_id):
        return image_id in self._images(node_reference_url)

    def insert_cache_details(
        self,
        context,
        node_reference_url,
        image_id,
        filesize,
        checksum=None,
        last_accessed=None,
        last_modified=None,
        hits=None,
    ):
        self.node_reference_get_by_url(context, node_reference_url)
        details = {
            'id': image_fields.stable_id(node_reference_url, image_id),
            'size': filesize,
            'checksum': checksum,
            'accessed': _to_microseconds(last_accessed),
            'modified': _to_microseconds(last_modified),
            'hits': hits or 0,
        }

        def insert(images: dict[str, Any]) -> None:
            for deleted_id in self._deleted_ids(images):
                del images[deleted_id]
            images.setdefault(image_id, details)

        self._change_node(node_reference_url, insert)

    def update_hit_count(self, context, image_id, node_reference_url):
        def hit(images: dict[str, Any]) -> None:
            if image_id in images:
                images[image_id]['hits'] += 1
                images[image_id]['accessed'] = _to_microseconds(None)

        self._change_node(node_reference_url, hit)
