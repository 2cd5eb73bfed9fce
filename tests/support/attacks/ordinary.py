# SPDX-License-Identifier: Apache-2.0
"""A typical workload: writes of every record kind, and the reads of users."""

import datetime
import json

from glance_geo.core.replicas.model import Replica
from glance_geo.replication.replicas.reporter import ReplicaReporter
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.records.callers import ADMIN, caller

USER = caller('two')
IMAGE = '33333333-2222-3333-4444-555555555555'
MANIFEST = bytes(range(32))


def write_all_kinds(data_api, site):
    """Write at least one fully populated record of each kind."""
    created = data_api.image_create(
        ADMIN,
        {
            'id': IMAGE,
            'name': 'x',
            'status': 'active',
            'owner': 'one',
            'visibility': 'shared',
            'size': 1 << 40,
            'min_ram': 1,
            'min_disk': 1,
            'virtual_size': 7,
            'disk_format': 'raw',
            'container_format': 'bare',
            'checksum': 'c' * 32,
            'os_hash_algo': 'sha512',
            'os_hash_value': 'v',
            'properties': {
                'os': 'linux',
                'gone': 'x',
                'geo_policy': 'sites',
                'geo_sites': site,
            },
            'locations': [
                {
                    'url': f'file:///{place}',
                    'metadata': {'store': 'a'},
                    'status': 'active',
                }
                for place in 'xy'
            ],
        },
    )
    data_api.image_update(
        ADMIN, IMAGE, {'properties': {'os': 'linux'}}, purge_props=True
    )
    member = data_api.image_member_create(
        ADMIN, {'image_id': IMAGE, 'member': 'two', 'can_share': True}
    )
    data_api.image_member_update(ADMIN, member['id'], {'status': 'accepted'})
    data_api.image_tag_set_all(ADMIN, IMAGE, ['red', 'green'])
    data_api.image_location_delete(
        ADMIN, IMAGE, created['locations'][0]['id'], 'deleted'
    )
    data_api.image_create(
        ADMIN,
        {
            'id': '2' + IMAGE[1:],
            'name': 'x',
            'status': 'active',
            'owner': 'two',
            'visibility': 'public',
            'size': 1,
            'disk_format': 'raw',
            'container_format': 'bare',
            'locations': [
                {'url': 'file:///z', 'metadata': {}, 'status': 'active'}
            ],
        },
    )
    data_api.image_destroy(ADMIN, '2' + IMAGE[1:])
    data_api.task_create(
        ADMIN,
        {
            'type': 'import',
            'status': 'success',
            'owner': 'two',
            'input': {'a': 1},
            'result': {'b': 2},
            'message': 'm',
            'image_id': IMAGE,
            'request_id': 'r',
            'user_id': 'u',
            'expires_at': datetime.datetime(2199, 1, 1),
        },
    )
    data_api.metadef_namespace_create(
        ADMIN,
        {
            'namespace': 'N',
            'owner': 'one',
            'visibility': 'public',
            'display_name': 'n',
            'description': 'd',
            'protected': False,
        },
    )
    data_api.metadef_object_create(
        ADMIN,
        'N',
        {
            'name': 'o',
            'json_schema': {'a': 1},
            'required': 'a',
            'description': 'd',
        },
    )
    data_api.metadef_property_create(
        ADMIN, 'N', {'name': 'p', 'json_schema': {'a': 1}}
    )
    data_api.metadef_tag_create(ADMIN, 'N', {'name': 't'})
    data_api.metadef_resource_type_association_create(
        ADMIN,
        'N',
        {'name': 'OS::Thing', 'prefix': 'p', 'properties_target': 't'},
    )
    data_api.records.update(
        'site',
        site,
        lambda present: {
            'site': {
                'name': site,
                'node': f'{site}/{site}',
                'reads': 1,
                'peers': ['paris'],
            },
            'location_keys': {'k1': '0123456789abcdef'},
        },
    )
    data_api.records.update(
        'placement',
        IMAGE,
        lambda present: {
            'decision': {'sites': [site], 'why': 'w', 'copies': 1},
            'staged:paris': {'until': 1 << 52, 'by': 1 << 51},
            f'staged:{site}': {'until': 1 << 52, 'by': None},
        },
    )
    ReplicaReporter(SystemClock(), data_api.records, f'{site}/{site}').publish(
        Replica.from_document(
            {
                'image': IMAGE,
                'site': site,
                'node': f'{site}/{site}',
                'manifest': MANIFEST.hex(),
                'here': 1,
                'total': 2,
                'stored': 7,
                'source': 'rennes',
                'data': 9,
                'pull': {
                    'state': 'failed',
                    'since': 1,
                    'error': 'e',
                    'next': 2,
                    'pause': 3,
                },
            }
        )
    )


def as_json(result):
    """Serialize a result as Glance would; raise TypeError if that is
    impossible.
    """

    def plain(value):
        if isinstance(value, datetime.datetime):
            return value.isoformat()
        raise TypeError(f'{value!r} can not be shown')

    return json.dumps(result, default=plain, sort_keys=True)


def read_all(data_api):
    """List and show everything, as a user and as an administrator."""
    for context in (USER, ADMIN):
        images = data_api.image_get_all(
            context, filters={'deleted': False}, return_tag=True
        )
        as_json(images)
        for key in ('name', 'updated_at', 'size', 'status'):
            data_api.image_get_all(context, sort_key=[key], limit=3)
        as_json(data_api.image_member_find(context, member='two'))
        as_json(data_api.task_get_all(context))
        as_json(data_api.metadef_resource_type_get_all(context))
        spaces = data_api.metadef_namespace_get_all(context)
        as_json(spaces)
    for image in images:
        as_json(data_api.image_get(ADMIN, image['id']))
        as_json(data_api.image_member_find(ADMIN, image['id']))
    for space in spaces:
        for get_all in (
            data_api.metadef_object_get_all,
            data_api.metadef_property_get_all,
            data_api.metadef_tag_get_all,
            data_api.metadef_resource_type_association_get_all_by_namespace,
        ):
            as_json(get_all(ADMIN, space['namespace']))
