# SPDX-License-Identifier: Apache-2.0
"""Locations of images in stores of several kinds."""

from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, merge_all

GEO = f'geo://geo/{ID}/{"a" * 64}/{"0" * 16}/k1.{"b" * 40}'


SWARM = (
    f'ipfs://bafybeihkoviema7g3gxyt6la7vd5ho32ictqbilu3wnlo3rs7ewhnp7l'
    f'ly?store=swarm&image={ID}&nonce={"0" * 16}&proof=k1.{"b" * 40}'
)


FILE = f'file:///var/lib/glance/images/{ID}'


def location(url, status='active'):
    return {
        'url': url,
        'status': status,
        'metadata': {
            'store': {'geo': 'geo', 'ipfs': 'swarm'}.get(
                url.partition(':')[0], 'file'
            )
        },
    }


def create(data_api, *urls, **values):
    data_api.image_create(
        ADMIN,
        {
            'id': ID,
            'name': 'x',
            'status': 'active',
            'owner': 'one',
            'size': 5,
            'locations': [location(url) for url in urls],
            **values,
        },
    )


def seen(data_api):
    return data_api.image_get(ADMIN, ID)['locations']


def urls(data_api):
    return {entry['url'] for entry in seen(data_api)}


def announce(*data_apis):
    for data_api in data_apis:
        data_api.records.update(
            'site',
            data_api.records.site,
            lambda present: {'site': {'name': 'x'}},
        )
    merge_all(*data_apis)


def remove(data_api, url):
    """Remove a location as Glance does, by API or to revert an import."""
    for entry in seen(data_api):
        if entry['url'] == url:
            data_api.image_location_delete(ADMIN, ID, entry['id'], 'deleted')
    data_api.image_update(
        ADMIN,
        ID,
        {
            'status': 'active',
            'name': 'x',
            'properties': {
                row['name']: row['value']
                for row in data_api.image_get(ADMIN, ID)['properties']
                if not row['deleted']
            },
            'locations': [
                entry for entry in seen(data_api) if entry['url'] != url
            ],
        },
        purge_props=True,
        atomic_props={'os_glance_import_task'},
    )
