# SPDX-License-Identifier: Apache-2.0
"""P7: the data API verifies every new location itself, whichever call adds it,
both on our backends and on Glance's SQL database.
"""

import pytest
from glance.common import exception

from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.db import api
from glance_geo.db.calls.new_locations import LocationCheckingAPI
from tests.support.records import stock_comparison
from tests.support.records.callers import ADMIN
from tests.support.records.stock_comparison import clear
from tests.support.sites import glance_programs

stock = stock_comparison.stock  # a fixture

run = glance_programs.run  # a fixture

IMAGE = '11111111-2222-3333-4444-555555555555'
OTHER = '99999999-2222-3333-4444-555555555555'
CID = 'bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku'


class Keys(dict):
    def verify(self, parsed_location):
        location.verify(parsed_location, self)


@pytest.fixture
def keys():
    return Keys(k1=b'1' * 32)


@pytest.fixture(params=['ours', 'sql'])
def data_api(request, keys):
    if request.param == 'ours':
        loaded_api = api.load('memory://', verify=keys.verify)
        yield loaded_api
        loaded_api.close()
    else:
        sql = request.getfixturevalue('stock')
        clear(sql)
        yield LocationCheckingAPI(sql, keys.verify)


def geo(image=IMAGE, key_id='k1', key=b'1' * 32, nonce='0' * 16):
    return location.issue('geo', image, bytes(32), nonce, key_id, key).uri


def row(url, **values):
    return {
        'url': url,
        'metadata': {'store': 'geo'},
        'status': 'active',
        **values,
    }


def create(data_api, *urls):
    data_api.image_create(
        ADMIN,
        {
            'id': IMAGE,
            'name': 'x',
            'status': 'active',
            'size': 1,
            'locations': [row(url) for url in urls],
        },
    )


def listed(data_api):
    return data_api.image_get(ADMIN, IMAGE)['locations']


def changed(data_api, url):
    (present,) = listed(data_api)
    return row(url, id=present['id'])


WAYS = {
    'save': lambda data_api, url: data_api.image_update(
        ADMIN,
        IMAGE,
        {'status': 'active', 'locations': [*listed(data_api), row(url)]},
    ),
    'save in the place of another': lambda data_api, url: (
        data_api.image_update(
            ADMIN,
            IMAGE,
            {'status': 'active', 'locations': [changed(data_api, url)]},
        )
    ),
    'add': lambda data_api, url: data_api.image_location_add(
        ADMIN, IMAGE, row(url)
    ),
    'update': lambda data_api, url: data_api.image_location_update(
        ADMIN, IMAGE, changed(data_api, url)
    ),
}
FOREIGN = {
    'of another image': geo(OTHER),
    'made up': geo(key=b'?' * 32),
    'of an unknown key': geo(key_id='k0'),
    'no location': 'geo://geo/x',
    'a hash alone': f'ipfs://{CID}',
    'of IPFS, made up': location.issue_ipfs(
        'swarm', IMAGE, CID, '0' * 16, 'k1', b'?' * 32
    ).uri,
}


@pytest.mark.parametrize('url', FOREIGN.values(), ids=FOREIGN)
def test_p7_no_call_accepts_a_forged_location(data_api, url):
    with pytest.raises(exception.BadStoreUri):
        create(data_api, url)
    create(data_api, geo(nonce='1' * 16))
    before = listed(data_api)
    for way in WAYS.values():
        with pytest.raises(exception.BadStoreUri):
            way(data_api, url)
    assert listed(data_api) == before


@pytest.mark.parametrize('way', WAYS.values(), ids=WAYS)
def test_a_signed_location_is_accepted(data_api, way):
    create(data_api, geo(nonce='1' * 16))
    way(data_api, geo())
    assert geo() in [entry['url'] for entry in listed(data_api)]


def test_p7_removing_a_key_rejects_only_new_locations(data_api, keys):
    create(data_api, geo())
    (before,) = listed(data_api)
    del keys['k1']
    keys['k2'] = b'2' * 32
    for way in WAYS.values():
        with pytest.raises(exception.BadStoreUri):
            way(data_api, geo(nonce='2' * 16))
    # The image can still be updated, although Glance saves all existing
    # locations and re-adds those that a client sends back.
    data_api.image_update(
        ADMIN, IMAGE, {'name': 'y', 'status': 'active', 'locations': [before]}
    )
    again = row(before['url'])
    again['metadata'] = {'store': 'geo', 'note': 'x'}
    data_api.image_update(
        ADMIN, IMAGE, {'status': 'active', 'locations': [again]}
    )
    (after,) = listed(data_api)
    assert (after['url'], after['metadata']) == (
        before['url'],
        again['metadata'],
    )
    data_api.image_location_delete(ADMIN, IMAGE, after['id'], 'deleted')
    data_api.image_destroy(ADMIN, IMAGE)


def test_locations_are_rejected_without_a_key():
    def verify(parsed_location):
        raise errors.LocationInvalid('this site has none')

    with pytest.raises(exception.BadStoreUri, match='not issued for'):
        create(api.load('memory://', verify=verify), geo())


PROGRAM = f"""\
import glance.db
from glance.common import config, exception
from glance.context import get_admin_context
config.parse_args([])
data_api = glance.db.get_api()
try:
    data_api.image_create(get_admin_context(), {{
        'id': {IMAGE!r}, 'name': 'x', 'status': 'active',
        'locations': [{{'url': {geo()!r}, 'metadata': {{}},
                       'status': 'active'}}]}})
except exception.BadStoreUri as error:
    print(error.__cause__)
"""


@pytest.mark.parametrize(
    'values', [{}, {'metadata': 'sql'}], ids=['ours', 'sql']
)
def test_p7_glance_process_verifies_with_the_site_keys(run, tmp_path, values):
    keys = tmp_path / 'location.keys'
    keys.write_text(f'k9 {"9a" * 32}\n')
    result = run(
        program=PROGRAM, more=f'location_keys_file = {keys}', **values
    )
    assert "unknown key 'k1'" in result.stdout, result.stderr
