# SPDX-License-Identifier: Apache-2.0
"""Creates the image of a volume with Cinder's code and default options.

Usage: ``cinder_driver.py ENDPOINT BASE_IMAGE``, in the tox environment
``nova``. Prints the ID of the new image as JSON.
"""

import io
import json
import sys
import types

from cinder import context, objects
from cinder.common.config import CONF


def upload_volume(endpoint, image):
    objects.register_all()  # The following modules need Cinder's objects.
    from cinder.image import glance, image_utils
    from cinder.volume import api, volume_utils

    CONF([], default_config_files=[])
    CONF.set_override('glance_api_servers', [endpoint])
    user = context.RequestContext(
        'alice', 'demo', is_admin=False, auth_token='alice:demo:member'
    )
    service = glance.GlanceImageService()
    stored = volume_utils.get_volume_image_metadata(
        image, service.show(user, image)
    )
    # Cinder would read the stored metadata from its database.
    volumes = types.SimpleNamespace(
        get_volume_image_metadata=lambda *_: stored
    )
    metadata = {'name': 'v', 'disk_format': 'raw', 'container_format': 'bare'}
    api.API._merge_volume_image_meta(volumes, user, None, metadata)
    metadata = image_utils.filter_out_reserved_namespaces_metadata(metadata)
    id = service.create(user, metadata)['id']
    service.update(user, id, {}, io.BytesIO(b'disk'))
    return id


if __name__ == '__main__':
    print(json.dumps(upload_volume(*sys.argv[1:])))
