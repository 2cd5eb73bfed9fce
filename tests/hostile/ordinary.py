# SPDX-License-Identifier: Apache-2.0
"""What an ordinary day writes at a site, and what its users and its agent
look at afterwards."""

import datetime
import json
from types import SimpleNamespace

from glance_geo.cmd import prefetch as commands
from glance_geo.operations import prefetch_status
from glance_geo.replication.cluster import retirement
from glance_geo.replication.replicas.reporter import ReplicaReporter
from glance_geo.replication.sync import record_compaction, tombstone_gc
from tests.support.callers import ADMIN, caller

USER = caller('two')
IMAGE = '33333333-2222-3333-4444-555555555555'
MANIFEST = bytes(range(32))


def day(data_api, site):
    """Write one record at least of each kind, with all that it may hold."""
    made = data_api.image_create(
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
        ADMIN, IMAGE, made['locations'][0]['id'], 'deleted'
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
    ReplicaReporter(data_api.records, f'{site}/{site}').publish(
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


def as_json(found):
    """Return what Glance would answer; raises if it could not."""

    def plain(value):
        if isinstance(value, datetime.datetime):
            return value.isoformat()
        raise TypeError(f'{value!r} can not be shown')

    return json.dumps(found, default=plain, sort_keys=True)


def look(data_api):
    """List and show all that there is, as users and administrators do."""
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
        for each in (
            data_api.metadef_object_get_all,
            data_api.metadef_property_get_all,
            data_api.metadef_tag_get_all,
            data_api.metadef_resource_type_association_get_all_by_namespace,
        ):
            as_json(each(ADMIN, space['namespace']))


def upkeep(agent):
    """Do what an agent does by itself with the records, and tell its state."""
    log = agent._records
    agent.storage.watcher.run_once()
    tombstone_gc.collect(
        log, agent.syncs.members(), 0, agent.sync_service.tombstones
    )
    record_compaction.collect_field_tombstones(
        log, agent.site, agent.syncs.members()
    )
    record_compaction.prune_siblings(log, agent.site, agent.syncs.members())
    retirement.find_sole_replicas(log, 'nantes')
    agent.storage.site_local_stores.check_trash()
    agent.contacts.publisher.announce()
    agent.contacts.admission._read_at = float('-inf')
    agent.contacts.admission.is_trusted('nobody')
    agent.storage.prefetch.run_once()
    calls = SimpleNamespace(call=agent.local_server._dispatch)
    found, _ = prefetch_status.get_status(log, calls)
    as_json([commands._make_detail_row(each) for each in found])
    return as_json(agent.status())
