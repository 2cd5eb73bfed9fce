# SPDX-License-Identifier: Apache-2.0
"""A site's database fails over to a copy that lacks the latest write (P4).

The node that made the write dies with the database server. The surviving node
has never seen the write, and cannot reach the peer that has received it.
"""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from tests.support.harness import tiers
from tests.support.servers import failovers, mariadb, metadata_backends
from tests.support.servers.faulty_galera import url_of, wait_for_size

pytestmark = [pytest.mark.faults, pytest.mark.real_servers]

galera = pytest.fixture(mariadb.galera_cluster)


@pytest.fixture
def node(closing, tmp_path_factory):
    """Return a function that opens the records as another node would."""
    return lambda url: RecordStore(
        closing(open_backend(url)),
        'paris',
        fence_dir=str(tmp_path_factory.mktemp('fence')),
    )


def in_real_time(function):
    """Call a function in another thread, whose clock is not simulated."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(function).result()


def write(store):
    """Make a write, and return its dot."""
    record = store.update('image', 'i', lambda present: {'name': 'x'})
    (dot,) = record.fields['name']
    return dot


@pytest.mark.parametrize(
    'name', tiers.variants(failovers.SQL, ['postgresql-standby'])
)
def test_p4_a_failover_loses_no_later_write(name, closing, make_cloud):
    database = closing(failovers.SQL[name]())
    cloud = make_cloud('rennes')
    (rennes,) = cloud
    first, second = (
        cloud.add(node, metadata_backend=database.url)
        for node in ('paris/a', 'paris/b')
    )
    rennes.restart()
    cloud.start()
    cloud.sleep(15)  # The peer learns the address of the second node.
    image = first.images.create(name='old')
    cloud.sync()
    second.images.update(image, step='1')
    cloud.sync()
    second.suspend()
    in_real_time(database.stop_replication)
    first.images.update(image, name='new')
    cloud.sync(first, rennes)
    cloud.isolate(rennes)
    first.kill()
    in_real_time(database.fail_over)
    assert second.images.show(image).name == 'old'
    second.images.update(image, protected=True)
    second.resume()
    cloud.sleep(30)
    second.images.update(image, step='2')
    cloud.heal()

    def states():
        shown = (node.images.show(image) for node in (second, rennes))
        return {
            (each.name, each.protected, each.extra_properties['step'])
            for each in shown
        }

    # Replication suffices: the next audit is an hour away.
    cloud.wait_for(lambda: states() == {('new', True, '2')})
    cloud.wait_for(lambda: not second.records.replication.stale_reason, 30)
    second.images.update(image, last='3')
    cloud.sync()
    for node in (second, rennes):
        node.run('audit')
        assert not node.run('conflicts', 'list')
    assert states() == {('new', True, '2')}


@pytest.mark.long
def test_p4_a_redis_failover_reuses_no_dot(closing, node):
    """Agents block on Redis in real time, so this test has no cloud."""
    database = closing(failovers.RedisReplica())
    first, second = node(database.url), node(database.url)
    _, number = write(second)
    database.stop_replication()
    lost = write(first)
    database.fail_over()
    later = write(second)
    assert later[1] == lost[1] == number + 1
    assert later[0] != lost[0]


@pytest.mark.parametrize('name', ['postgresql', 'mariadb'])
def test_p4_a_healthy_server_keeps_its_incarnation(name, node):
    url = metadata_backends.url(name, None)
    nodes = [node(url), node(url)]
    first, _ = write(nodes[0])
    for store in nodes * 3:
        store.backend._transactions.close()  # Reconnect.
        assert write(store)[0] == first


@pytest.mark.parametrize('name', ['postgresql', 'mariadb'])
def test_p4_a_reloaded_dump_reuses_no_dot(name, node):
    """The server keeps running, and the load creates the tables again."""
    url = metadata_backends.url(name, None)
    first, second = node(url), node(url)

    def execute(statement):
        with first.backend._transactions.writer.begin() as connection:
            connection.exec_driver_sql(statement)

    write(second)
    lost = write(first)
    time.sleep(1.1)  # MariaDB records the creation of a table in seconds.
    execute('ALTER TABLE geo_numbers RENAME TO dumped')
    execute('CREATE TABLE geo_numbers AS SELECT * FROM dumped')
    execute('UPDATE geo_numbers SET put = put - 1')
    assert write(second) != lost


@pytest.mark.long
def test_p4_galera_nodes_share_one_incarnation(galera, node):
    """Version vectors grow neither with a choice of nodes nor while idle."""
    database = galera[0].database().rpartition('/')[2]
    nodes = [node(url_of([server], database)) for server in galera]

    def incarnations(stores):
        for store in stores:
            write(store)
        return {write(store)[0] for store in stores * 5}

    assert len(incarnations(nodes)) == 1
    before = nodes[0].replication.vector()
    galera[2].kill()
    wait_for_size(galera, 2)
    assert nodes[0].replication.vector() == before
    assert len(incarnations(nodes[:2])) == 1
    assert len(nodes[0].replication.vector()) == len(before) + 1
