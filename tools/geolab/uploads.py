# SPDX-License-Identifier: Apache-2.0
"""Create images in the state after an upload, without running glance-api."""

import io
from typing import Any

from glance_geo.core.images import location
from glance_geo.store.upload import upload

KEY = b'k' * 32


def create(records, store, home, image, data, **properties):
    """Store an image's data and record at its home; return its manifest."""
    stored = upload(
        store, image, '0' * 16, io.BytesIO(data), len(data), 'sha512'
    )
    record(records, home, image, stored.manifest, len(data), **properties)
    return stored.manifest


def record(records, home, image, manifest, size, **properties):
    """Write the record of an active image with the given manifest."""
    records.create(
        'image',
        image,
        lambda present: {
            **fields(home, image, manifest, size),
            **{
                f'prop:{name}': {'value': value, 'removed': False}
                for name, value in properties.items()
            },
        },
    )


def delete(records, image):
    """Delete an image's record as a client that has seen all its writes."""
    records.update(
        'image',
        image,
        lambda present: {
            'deletion': {
                'status': 'deleted',
                'deleted': True,
                'deleted_at': 1,
                'seen': dict(present.context),
            }
        },
    )


def fields(
    home: str, image: str, manifest: bytes, size: int
) -> dict[str, Any]:
    """Return the record fields of an active image with the given manifest.

    :param image: the image ID to use in the location URL
    """
    uri = location.issue('geo', image, manifest, '0' * 16, 'k1', KEY).uri
    return {
        'name': 'x',
        'home': home,
        'data': {'status': 'active', 'bound': True, 'size': size},
        'loc:1': {
            'url': uri,
            'status': 'active',
            'removed': False,
            'site': None,
            'order': [1, 0],
            'metadata': '{}',
            'deleted_at': None,
        },
    }
