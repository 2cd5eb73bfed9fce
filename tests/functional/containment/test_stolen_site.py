# SPDX-License-Identifier: Apache-2.0
"""A thief controls a real edge site, and one command undoes the damage (P10).

The thief uses the site's API and commands. The thief also writes directly to
its database, so that its agent signs and sends whatever the thief chooses.
"""

import datetime

import pytest

from glance_geo.core.records import codec
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from tests.support.image_data.ipfs_files import data_of
from tests.support.records.signed_sites import DELETION, prop
from tests.support.sites.labs import (
    Client,
    collect,
    command,
    geo_json,
    serve,
    wait,
)

pytestmark = pytest.mark.real_servers

SITES = CORE, EDGE, STOLEN = 'paris', 'rennes', 'nantes'
ADMIN = 'root:admin:admin'


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(tmp_path_factory.mktemp('lab'), SITES)


@pytest.fixture
def disk(lab):
    """The stolen site's records, without the checks of an honest site."""
    backend = open_backend(f'sqlite:///{lab.directory}/{STOLEN}/metadata.db')
    yield RecordStore(backend, STOLEN)
    backend.close()


def put(client, image, name, value):
    operation = {'op': 'add', 'path': f'/{name}', 'value': value}
    return client.patch(image, operation)


def test_signatures_add_at_most_a_quarter_to_a_record(lab, disk):
    image = Client(lab, CORE).create('debian-12', data_of(1000))
    Client(lab, STOLEN).wait_active(image)
    record = disk.get('image', image)
    signed, plain = (
        len(codec.encode(record)),
        len(codec.encode(record.content)),
    )
    print(f'{signed} bytes with signatures, {plain} without')
    assert plain < signed <= 1.25 * plain


def test_p10_an_edge_forwards_widening_to_the_home(lab):
    home, edge = Client(lab, CORE), Client(lab, EDGE)
    image = home.create('x', data_of(1000), geo_policy='sites', geo_sites=EDGE)
    edge.wait_active(image)
    lab.kill(CORE, 'agent')
    try:
        refused = put(edge, image, 'geo_policy', 'on-demand')
    finally:
        lab.start(CORE, 'agent')
    assert refused.status_code == 409
    assert 'manages the image is unreachable' in refused.text
    edge.set(image, geo_policy='on-demand', purpose='test')
    assert home.show(image)['geo_policy'] == 'on-demand'
    wait(lambda: home.show(image).get('purpose') == 'test')


def test_p10_a_stolen_site_is_contained_and_reverted(lab, disk):
    core, edge, thief = (Client(lab, site, ADMIN) for site in SITES)
    contents = {}

    def create(client, **values):
        data = data_of(300_000 + len(contents))[::-1]
        image = client.create('debian', data, tags=['a'], os='x', **values)
        contents[image] = data
        for other in (core, edge, thief):
            other.wait_active(image)
        return image

    def metadata(client):
        listed = client.listed()
        return {image: listed.get(image) for image in contents}

    golden = create(core, visibility='public', protected=True)
    secret = create(core, geo_policy='local', geo_zones=CORE)
    ordinary = [create(core), create(edge), create(thief)]
    for image in ordinary:
        assert core.read(image).content == contents[image]
    before = metadata(core)
    since = datetime.datetime.now(datetime.UTC).isoformat()

    # The API and the commands refuse.
    assert put(thief, golden, 'protected', False).status_code == 403
    assert put(thief, golden, 'os', 'evil').status_code == 403
    assert put(thief, secret, 'geo_policy', 'everywhere').status_code == 403
    assert put(thief, secret, 'geo_zones', '*').status_code == 403
    retire = 'glance-geo', 'site', 'retire', CORE, '--force'
    assert command(lab, STOLEN, *retire, check=False).returncode == 1

    # The other sites refuse the same changes from the thief's agent.
    planted = thief.create('debian', b'evil' * 1000, visibility='public')
    evil = {
        name: value
        for name, value in resolved_values(disk.get('image', planted)).items()
        if name.startswith(('data', 'loc:'))
    }
    opened = {
        'prop:geo_policy': prop('everywhere'),
        'prop:geo_zones': prop('*'),
    }
    disk.update('image', golden, lambda _: {**evil, 'deletion': DELETION})
    disk.update('image', secret, lambda _: opened)
    disk.update('site', EDGE, lambda _: {'retired': {'by': STOLEN}})

    # These changes are allowed. One deletion claims to be from 1970.
    for image in ordinary:
        thief.set(image, name='evil', os='evil', tags=[])
    disk.update('image', ordinary[0], lambda _: {'deletion': DELETION})
    for image in ordinary[1:]:
        assert thief.delete(image).status_code == 204
    wait(lambda: not any(c.show(i) for c in (core, edge) for i in ordinary))

    def quarantined():
        return {
            (entry['kind'], entry['record'], entry['peer'])
            for entry in geo_json(lab, CORE, 'quarantine', 'list')
        }

    # The deletions may have come through the edge, without the forged records.
    wait(lambda: len(quarantined()) >= 3)
    assert quarantined() == {
        ('unauthorized', key, STOLEN)
        for key in (f'image/{golden}', f'image/{secret}', f'site/{EDGE}')
    }
    assert thief.read(secret).status_code != 200
    assert edge.read(golden).content == contents[golden]
    edge.create('still a member')
    for site in (CORE, EDGE):
        collect(lab, site)

    revert = 'site', 'revert', STOLEN, '--since', since
    preview = command(lab, CORE, 'glance-geo', *revert, '--dry-run')
    assert planted in preview and f'data of image {planted}' not in preview
    assert not core.show(ordinary[0])
    outcomes = {
        row['record']: row['outcome'] for row in geo_json(lab, CORE, *revert)
    }
    assert outcomes == {
        f'image/{planted}': 'deleted',
        **{f'image/{image}': 'restored' for image in ordinary},
    }
    assert metadata(core) == before
    wait(lambda: metadata(edge) == before and not edge.show(planted))
    for image, data in contents.items():
        for client in (core,) if image == secret else (core, edge):
            assert client.read(image).content == data
