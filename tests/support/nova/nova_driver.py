# SPDX-License-Identifier: Apache-2.0
"""Calls Nova's image code with Nova's default options, as its services do.

Usage: ``nova_driver.py FUNCTION ARGUMENT...``, in the tox environment
``nova``. The last line of output is the function's result as JSON.
"""

import hashlib
import io
import json
import sys
import tempfile
import uuid

import nova.conf
from nova import context, objects, utils
from nova.compute import utils as compute_utils
from nova.image import glance


def image_service(endpoint):
    return glance.GlanceImageServiceV2(
        glance.GlanceClientWrapper(USER, endpoint)
    )


def boot(service, image):
    """Return a server with the image metadata that Nova keeps at a boot."""
    metadata = utils.get_system_metadata_from_image(service.show(USER, image))
    return objects.Instance(
        uuid=str(uuid.uuid4()),
        project_id=USER.project_id,
        system_metadata={'image_base_image_ref': image, **metadata},
    )


def snapshots(api_endpoint, compute_endpoint, image, count):
    """Create images as nova-api does, and fill them as nova-compute does."""
    api, compute = image_service(api_endpoint), image_service(compute_endpoint)
    server, created = boot(api, image), []
    formats = {'disk_format': 'raw', 'container_format': 'bare'}
    for _ in range(int(count)):
        id = compute_utils.create_image(USER, server, 's', 'snapshot', api)[
            'id'
        ]
        compute.show(USER, id)
        compute.update(
            USER, id, formats, io.BytesIO(b'disk'), purge_props=False
        )
        created.append(id)
    return created


def volume_backed_snapshot(endpoint, image):
    api = image_service(endpoint)
    metadata = compute_utils.initialize_instance_snapshot_metadata(
        USER,
        boot(api, image),
        's',
        {'bdm_v2': True, 'block_device_mapping': []},
    )
    return api.create(USER, {**metadata, 'size': 0})['id']


def download(endpoint, image):
    """Wait for the end of the input, then return the image's SHA-256."""
    service = image_service(endpoint)
    print('ready', flush=True)
    sys.stdin.read()
    with tempfile.NamedTemporaryFile() as file:
        service.download(USER, image, dst_path=file.name)
        return hashlib.file_digest(file, 'sha256').hexdigest()


def clone(endpoint, image, ceph_conf):
    """Clone a server's disk as nova-compute does; return its RBD name."""
    from nova.virt.libvirt import imagebackend

    for group, name, value in (
        ('glance', 'api_servers', [endpoint]),
        ('libvirt', 'images_rbd_pool', 'vms'),
        ('libvirt', 'images_rbd_ceph_conf', ceph_conf),
    ):
        nova.conf.CONF.set_override(name, value, group)
    disk = imagebackend.Rbd(boot(image_service(endpoint), image), 'disk')
    disk.clone(USER, image)
    return f'vms/{disk.rbd_name}'


if __name__ == '__main__':
    objects.register_all()
    nova.conf.CONF([], default_config_files=[])
    USER = context.RequestContext(
        'alice', 'demo', is_admin=False, auth_token='alice:demo:member'
    )
    print(json.dumps(globals()[sys.argv[1]](*sys.argv[2:])))
