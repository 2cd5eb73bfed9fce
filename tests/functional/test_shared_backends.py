# SPDX-License-Identifier: Apache-2.0
"""Sites that share a metadata backend: metadata is immediately visible at all
sites, and agents transfer the chunks.
"""

import json

import pytest
import sqlalchemy as sa

from tests.support import cockroach, metadata_backends, servers
from tests.support.labs import Client, Lab, command, wait


@pytest.fixture(
    scope='module',
    params=[
        pytest.param('riak', marks=pytest.mark.long),
        'redis',
        pytest.param('cockroachdb', marks=pytest.mark.long),
        pytest.param('sql', marks=pytest.mark.long),
    ],
)
def lab(request, tmp_path_factory):
    if request.param in ('cockroachdb', 'sql'):
        # Either the key-value backend in CockroachDB tables, or Glance's own
        # SQL.
        url = cockroach.database()
        if request.param == 'sql':
            url = f'sql+{url}&geo_statement_timeout=2'

        def stop():
            pass
    elif request.param == 'riak':
        url, stop = f'{metadata_backends.riak_address()}/shared', lambda: None
    else:
        server = servers.RedisServer(*servers.RedisServer.DURABLE)
        url, stop = f'{server.url}?shared=true', server.stop
    deployment = Lab(tmp_path_factory.mktemp(f'{request.param}-lab'))
    deployment.up(['paris', 'rennes'], metadata=url)
    deployment.engine, deployment.url = request.param, url
    yield deployment
    deployment.down()
    stop()


def test_writes_are_immediately_visible_at_the_other_site(lab):
    paris, rennes = (Client(lab, site) for site in lab.sites)
    image = paris.create(data=b'bits' * 200_000)
    assert rennes.show(image)['status'] == 'active'
    assert rennes.read(image).content == b'bits' * 200_000
    rennes.set(image, name='renamed')
    assert paris.show(image)['name'] == 'renamed'


def test_placement_is_followed(lab):
    paris, rennes = (Client(lab, site) for site in lab.sites)
    image = paris.create(data=b'more' * 200_000, geo_policy='everywhere')

    def held():
        rows = json.loads(
            command(
                lab,
                'rennes',
                'glance-geo',
                'image',
                'show',
                image,
                '-f',
                'json',
            )
        )
        return {row['site']: row['state'] for row in rows}

    wait(lambda: held().get('rennes') == 'complete', 60)
    assert rennes.delete(image).status_code == 204
    assert paris.show(image) is None


def test_agents_do_not_send_records(lab):
    status = json.loads(
        command(lab, 'paris', 'glance-geo', 'status', '-f', 'json')
    )
    assert all(
        peer['reachable'] and not peer['records_received']
        for peer in status['peers']
    )


def test_a_database_that_takes_no_writes_is_503(lab):
    """A lock that is never released simulates a lost quorum."""
    if lab.engine != 'sql':
        pytest.skip("does not apply: the backend is not Glance's SQL database")
    paris, rennes = (Client(lab, site) for site in lab.sites)
    image = paris.create(data=b'kept' * 1000)
    change = {'op': 'replace', 'path': '/name', 'value': 'new'}
    # Disable the timeout, so that this transaction can stay idle.
    engine = sa.create_engine(
        lab.url.removeprefix('sql+').replace(
            'geo_statement_timeout=2', 'geo_statement_timeout=0'
        )
    )
    with engine.begin() as connection:
        connection.execute(
            sa.text('SELECT 1 FROM images WHERE id = :id FOR UPDATE'),
            {'id': image},
        )
        refused = rennes.patch(image, change)
        assert refused.status_code == 503
        assert refused.headers['Retry-After']
        assert 'unavailable' in refused.text
        assert rennes.show(image)['status'] == 'active'
        assert rennes.read(image).content == b'kept' * 1000
    engine.dispose()
    assert rennes.patch(image, change).status_code == 200
