# SPDX-License-Identifier: Apache-2.0
"""Sites with several nodes, whose real agents share one metadata backend."""

import signal

import pytest
import sqlalchemy as sa
from glance.db.sqlalchemy import models

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.operations import nodes
from glance_geo.replication.cluster.membership import nodes_of
from glance_geo.replication.replicas import replica_status
from tests.support import agents, cockroach, metadata_backends
from tests.support.agents import IMAGE
from tests.support.migrations import command
from tests.support.nodes import RunningNode
from tests.support.servers import until

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture


@pytest.fixture
def make(tmp_path, authority):
    """Return a function that starts nodes from (site, node, metadata) tuples.

    Each site lists the first node of every other site in ``peers``.
    """
    all_nodes = []

    def begin(*specs):
        started = [RunningNode(tmp_path, authority, *spec) for spec in specs]
        first = {node.site: node.peer for node in reversed(started)}
        all_nodes.extend(started)
        for node in started:
            node.values['peers'] = ','.join(
                peer for site, peer in first.items() if site != node.site
            )
            node.start()
        for node in started:
            until(node.status, 120, f'agent of {node.name}')
        return started

    yield begin
    for node in all_nodes:
        node.stop()


@pytest.fixture
def redis(tmp_path):
    return metadata_backends.url('redis', tmp_path)


def states(node):
    return {
        name: node_status['state']
        for name, node_status in node.status()['nodes'].items()
    }


def test_leadership_fails_over_to_another_node(make, redis):
    first, second, rennes = make(
        ('paris', 'a', redis), ('paris', 'b', redis), ('rennes', 'rennes')
    )
    if second.is_leader:
        first, second = second, first
    until(lambda: states(first).get(second.name) == 'running')
    assert sorted(states(second).values()) == ['leader', 'running']
    # While the leader is frozen, the other node takes over its tasks.
    first.signal(signal.SIGSTOP)
    until(lambda: second.is_leader, 60, 'another one leads')
    rennes.records.update('task', 'x', lambda present: {'message': 'new'})
    until(lambda: second.records.get('task', 'x'))
    first.signal(signal.SIGCONT)
    until(lambda: states(first).get(second.name) == 'leader')
    assert not first.is_leader
    second.kill()
    until(lambda: first.is_leader, 60, 'the first one leads again')
    assert states(first) == {first.name: 'leader', second.name: 'down'}
    rennes.records.update('task', 'x', lambda present: {'message': 'newer'})
    until(
        lambda: (
            resolved_values(first.records.get('task', 'x'))['message']
            == 'newer'
        )
    )


def test_an_agent_that_stops_hands_over_at_once(make, redis):
    first, second = make(('paris', 'a', redis), ('paris', 'b', redis))
    if second.is_leader:
        first, second = second, first
    first.signal(signal.SIGTERM)
    first.process.wait(20)
    until(lambda: second.is_leader, 60)


def test_p3_a_site_survives_the_loss_of_a_node(make, redis):
    first, second, rennes = make(
        ('paris', 'a', redis), ('paris', 'b', redis), ('rennes', 'rennes')
    )
    data = agents.data_of(3_000_000)
    manifest = first.create(data)
    until(lambda: states(second).get(first.name) in ('leader', 'running'), 60)
    assert second.read(manifest) == data
    until(lambda: second.holds(manifest), 60)
    until(lambda: rennes.records.get('image', agents.IMAGE), 60)
    until(
        lambda: len(nodes_of_paris(rennes)) == 2,
        60,
        'rennes is told of both nodes',
    )
    # Kill the node that rennes lists in ``peers``. It may be the leader.
    first.kill()
    until(lambda: second.is_leader, 60)

    def is_read():
        try:
            return rennes.read(manifest) == data
        # its agent has not noticed the change yet
        except errors.ImageDataUnavailable:
            return False

    until(is_read, 60)
    second.records.update('task', 'x', lambda present: {'message': 'new'})
    until(lambda: rennes.records.get('task', 'x'), 60)


# -- with a backend that all sites share -------------------------------------
@pytest.fixture(params=['cockroachdb', 'riak', 'sql'])
def shared(request, tmp_path):
    """Return the URL of a shared backend, possibly Glance's SQL database."""
    if request.param != 'sql':
        return metadata_backends.url(request.param, tmp_path)
    url = cockroach.database()
    database = sa.create_engine(url)
    models.register_models(database)
    database.dispose()
    return f'sql+{url}'


def recorded_leader(node):
    """Return the leader named in the site record of paris, as ``node`` sees
    it.
    """
    record = node.records.get('site', 'paris')
    return record and resolved_values(record)['site']['node']


def nodes_of_paris(node):
    return nodes_of(node.records.get('site', 'paris'), 'paris')


@pytest.mark.long
def test_each_site_has_one_leader_on_a_shared_backend(make, shared):
    first, second, rennes = make(
        ('paris', 'a', shared), ('paris', 'b', shared), ('rennes', 'c', shared)
    )
    assert rennes.is_leader
    until(lambda: first.is_leader or second.is_leader, 60)
    if second.is_leader:
        first, second = second, first
    until(lambda: len(states(second)) == 2)
    until(lambda: recorded_leader(rennes) == first.name)
    first.signal(signal.SIGSTOP)
    until(
        lambda: recorded_leader(rennes) == second.name, 60, 'another one leads'
    )
    first.signal(signal.SIGCONT)
    until(lambda: states(first).get(second.name) == 'leader')
    assert not first.is_leader and recorded_leader(rennes) == second.name
    if not shared.startswith('sql'):
        _check_serves_after_node_loss(first, second, rennes)


def _check_serves_after_node_loss(first, second, rennes):
    data = agents.data_of(3_000_000)
    manifest = first.create(data)
    until(lambda: states(second).get(first.name) == 'running', 60)
    assert second.read(manifest) == data
    until(lambda: second.holds(manifest), 60)
    first.kill()
    until(lambda: states(second).get(first.name) == 'down', 60)
    assert rennes.read(manifest) == data
    # Remove the dead node permanently.
    assert nodes.remove(second.records, second.agent, first.name, False) == []
    until(lambda: list(states(second)) == [second.name], 60)
    until(lambda: list(nodes_of_paris(rennes)) == [second.name], 60)


def test_p8_no_node_of_a_drained_site_grants_a_lease(make, redis):
    first, second, rennes = make(
        ('paris', 'a', redis), ('paris', 'b', redis), ('rennes', 'rennes')
    )
    manifest = first.create(b'data')
    until(
        lambda: rennes.records.get('image', IMAGE) and second.holds(manifest)
    )
    until(lambda: len(nodes_of_paris(rennes)) == 2, 60)
    assert rennes.read(manifest) == b'data'
    # Without this report, the drain would make rennes the image's home.
    until(
        lambda: (
            'rennes'
            in replica_status.complete_at(first.records).get(IMAGE, ())
        ),
        60,
    )
    command(first.configure(), 'site', 'drain')
    with pytest.raises(errors.ReplicaRequired, match='is draining'):
        rennes.agent.call('/evict', {'of': IMAGE})
    # A drain that one node started is cancelled at the other.
    second.agent.call('/stay', {})
    assert not first.agent.call('/drained', {})['draining']
    until(lambda: rennes.status()['leaving'] == [])
    assert rennes.agent.call('/evict', {'of': IMAGE})['stored']


def test_p8_a_node_with_an_unreported_upload_is_not_removed(make, redis):
    first, second = make(('paris', 'a', redis), ('paris', 'b', redis))
    until(lambda: states(first).get(second.name) in ('leader', 'running'))
    second.kill()
    second.create(b'data')
    until(lambda: states(first)[second.name] == 'down', 60)
    remove = first.configure(), 'node', 'remove', second.name
    assert IMAGE in command(*remove, ok=False)
    assert IMAGE in command(*remove, '--force')
