# SPDX-License-Identifier: Apache-2.0
"""Sites of several nodes: any serves any image, and answers other sites."""

import json
import time
import types

import pytest

from glance_geo.cmd import images
from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info, report_id
from glance_geo.core.images.replica_reports import is_complete_replica
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import Address
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.operations import nodes
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas import fill, remote_progress, watcher
from glance_geo.replication.rpc import http_client
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    Site,
    data_of,
    has_complete_replica,
    read,
    wait,
)
from tests.support.commands import answer

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
DATA = data_of(5_000_000)


@pytest.fixture
def make(tmp_path, authority):
    """Return a function that makes nodes that run, and know the first one
    of each other site."""
    engines, made = {}, []

    def begin(*names, shares=True):
        found = []
        for name in names:
            site, _, node = name.partition('/')
            engine = (
                engines.setdefault(site, MemoryBackend()) if node else None
            )
            if not shares:
                engine = None
            found.append(Site(site, tmp_path, authority, node or None, engine))
            found[-1].serve()
        made.extend(found)
        first = {site.name: site for site in reversed(made)}
        for site in found:
            site.connect(
                [peer for peer in first.values() if peer.name != site.name],
                finds=True,
            )
        for site in found:
            site.run()
        return found

    yield begin
    for site in made:
        if site.serving:
            site.stop()


def stop(site):
    site.stop()
    site.serving = None


def knows_nodes(site, of, number):
    """Wait until a site knows the nodes of another one."""

    def does():
        record = site.records.get('site', of)
        site.agent.contacts.admission.look()
        return len(membership.nodes_of(record, of)) == number

    wait(does, 60)


def beside(site, number=1):
    wait(lambda: len(site.agent.contacts.nodes.same_site()) == number, 60)


def test_p3_a_node_reads_what_another_one_of_its_site_holds(make):
    a, b = make('paris/a', 'paris/b')
    beside(b)
    manifest = a.create(DATA)
    assert read(b, manifest) == DATA
    # Placement wants an image at its home, at each node.
    wait(lambda: has_complete_replica(b, manifest), 60)
    wait(lambda: b.agent.status()['pulls']['pulling'] == 0, 60)
    assert not b.agent.chunks.inventory.damaged


def test_p5_an_image_comes_to_a_site_once(make, monkeypatch):
    agents.disable_hedging(monkeypatch)
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    beside(a), beside(b), knows_nodes(rennes, 'paris', 2)
    manifest = rennes.create(DATA, geo_policy='everywhere')
    wait(
        lambda: (
            has_complete_replica(a, manifest)
            and has_complete_replica(b, manifest)
        ),
        60,
    )
    total = a.store.view([IMAGE], manifest).chunk_counts()[1]
    assert rennes.agent.peer_server.chunks_sent <= total + 1


def test_p5_what_a_node_beside_has_is_asked_of_no_other_site(
    make, monkeypatch
):
    agents.disable_hedging(monkeypatch)
    data = data_of(30_000_000)
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    beside(b)
    manifest = rennes.create(data)
    wait(lambda: a.records.get('image', IMAGE))
    assert read(a, manifest) == data
    sent = rennes.agent.peer_server.chunks_sent
    wait(lambda: b.agent.contacts.nodes.same_site())
    assert read(b, manifest) == data
    assert rennes.agent.peer_server.chunks_sent == sent


def test_p9_each_node_of_a_site_is_shown(make, monkeypatch):
    """Also by what its agent says now, elsewhere and at another node."""
    monkeypatch.setattr(remote_progress, '_IDLE_SECONDS', 0.1)
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    beside(a), beside(b), knows_nodes(rennes, 'paris', 2)
    rennes.create(DATA, geo_policy='everywhere')
    wait(lambda: a.records.get('image', IMAGE), 60)

    def shown(at):
        said = answer(images.ImageShow, at, monkeypatch, IMAGE, '-f', 'json')
        return {
            row['node']: (row['state'], bool(row['transferred_bytes']))
            for row in json.loads(said)
        }

    for node in (a, b, rennes):
        wait(
            lambda n=node: (
                shown(n)
                == {
                    'paris/a': ('complete', True),
                    'paris/b': ('complete', True),
                    'rennes/rennes': ('complete', False),
                }
            ),
            60,
        )
    table = answer(images.ImageShow, rennes, monkeypatch, IMAGE)
    assert '| paris/a ' in table and '| rennes ' in table


def copy_at(node, manifest, *others):
    """Read an image at a node, and wait until others know of its copy."""
    wait(lambda: node.records.get('image', IMAGE), 60)
    assert read(node, manifest) == DATA
    node.agent.transfers.fetcher.close_idle_sessions(force=True)
    id = report_id(IMAGE, node.agent.node)

    def is_told(site):
        record = site.records.get('holding', id)
        return record and is_complete_replica(
            resolved_values(record)['holding']
        )

    for site in others:
        wait(lambda s=site: is_told(s), 60)


def test_p8_the_node_that_has_a_copy_promises_to_keep_it(make):
    """Not the one by which its site is known to the one that leaves."""
    a, b, paris = make('rennes/a', 'rennes/b', 'paris')
    beside(b), knows_nodes(paris, 'rennes', 2)
    manifest = paris.create(DATA)
    copy_at(b, manifest, paris)
    departure = paris.agent.storage.drain
    departure.begin()
    wait(lambda: departure.progress and departure.progress.safe, 60)
    assert has_complete_replica(b, manifest) and b.store.refs.leases()
    assert not has_complete_replica(a, manifest) and not a.store.refs.leases()


def test_p8_a_site_that_leaves_hands_on_what_any_of_its_nodes_has(make):
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    beside(a), knows_nodes(rennes, 'paris', 2)
    manifest = rennes.create(DATA)
    copy_at(b, manifest, a)
    departure = a.agent.storage.drain
    departure.begin()
    wait(lambda: departure.progress and departure.progress.safe, 60)
    assert departure.progress.images == 1
    ((image, _, site, _),) = rennes.store.refs.leases()
    assert (image, site) == (IMAGE, 'paris')


def test_p3_another_site_reaches_whichever_node_is_left(make):
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    beside(a), beside(b), knows_nodes(rennes, 'paris', 2)
    manifest = a.create(DATA)
    wait(lambda: has_complete_replica(b, manifest), 60)
    wait(lambda: rennes.records.get('image', IMAGE), 60)
    # rennes has this one in ``peers``.
    stop(a)
    assert read(rennes, manifest) == DATA
    b.records.update('task', 'x', lambda present: {'message': 'new'})
    b.agent.exchange.written()
    fares = set()

    def came():
        fares.add(rennes.agent.syncs['paris'].reachable)
        return rennes.records.get('task', 'x')

    wait(came, 60)
    assert fares == {True}, 'one node is not the site'
    wait(lambda: b.agent.contacts.heartbeat.is_leader(), 60)
    rennes.records.update('task', 'y', lambda present: {'message': 'new'})
    rennes.agent.exchange.written()
    wait(lambda: b.records.get('task', 'y'), 60)


def test_p3_a_node_that_did_not_answer_once_is_asked_again(make, monkeypatch):
    """Nothing else would tell that it answers."""
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    beside(a), knows_nodes(rennes, 'paris', 2)
    manifest = a.create(data_of(1000), geo_policy='local')
    wait(lambda: rennes.records.get('image', IMAGE), 60)
    bits = read_image_info(rennes.records.get('image', IMAGE))
    for peer in rennes.agent.contacts.nodes.for_site(
        rennes.agent.peers['paris']
    ).values():
        peer.last_error, peer._failed_at = 'timed out', time.monotonic()
    with pytest.raises(errors.ImageDataUnavailable, match='paris'):
        rennes.agent.transfers.check_sources(bits, manifest)
    monkeypatch.setattr(http_client, '_UNRESPONSIVE_SECONDS', 0.0)
    rennes.agent.transfers.check_sources(bits, manifest)


def test_p7_a_node_does_not_pass_for_another_one(make):
    a, b = make('paris/a', 'paris/b')
    beside(a)
    (to_b,) = a.agent.contacts.nodes.same_site().values()
    to_b.hint()
    to_b.node = 'paris/c'
    with pytest.raises(errors.PeerRefused, match='is node paris/b, not'):
        to_b.hint()


def test_a_second_node_is_refused_where_the_metadata_is_a_file(make):
    (a,) = make('paris/a', shares=False)
    b = Site('paris', a.folder.parent, a.authority, 'b')
    b.serve()
    b.connect([], finds=True)
    # It hears of the first one by another site.
    b.records.merge(a.records.get('site', 'paris'))
    with pytest.raises(errors.ConfigurationInvalid, match='share'):
        b.agent.contacts.heartbeat.join()
    # A node that was renamed is none.
    a.serving.stop()
    b.agent.contacts.heartbeat.join()
    b.serving.stop()


def test_a_site_of_one_node_says_what_it_said_before(make):
    (paris,) = make('paris')
    said = resolved_values(paris.records.get('site', 'paris'))['site']
    assert 'nodes' not in said and said['node'] == 'paris/paris'
    assert said['address'] == str(Address('127.0.0.1', paris.port))


def test_a_node_that_will_not_return_is_removed(make):
    a, b = make('paris/a', 'paris/b')
    beside(a), beside(b)
    manifest = b.create(DATA)
    wait(lambda: has_complete_replica(a, manifest), 60)
    wait(lambda: _told(a, 'paris/a') and _told(a, 'paris/b'), 60)
    agent = types.SimpleNamespace(call=lambda path, asked: a.agent.status())
    with pytest.raises(errors.PeerRefused, match='runs'):
        nodes.remove(a.records, agent, 'paris/b', False)
    stop(b)
    wait(lambda: a.agent.status()['nodes']['paris/b']['state'] == 'down', 60)
    assert nodes.remove(a.records, agent, 'paris/b', False) == []
    assert not _told(a, 'paris/b')
    wait(
        lambda: list(a.agent.contacts.heartbeat.list_nodes()) == ['paris/a'],
        60,
    )


def _told(site, node):
    """Say whether a node is known to have all of the image."""
    record = site.records.get('holding', report_id(IMAGE, node))
    held = record and resolved_values(record)['holding']
    return bool(held and held['total'] and held['here'] == held['total'])


def test_what_one_node_pauses_is_paused_at_all_of_its_site(make):
    a, b, far = make('paris/a', 'paris/b', 'rennes')
    beside(a)

    def is_paused():
        try:
            b.agent.transfers.traffic.pauses.check('rennes', IMAGE)
        except errors.TransferPaused:
            return True
        return False

    a.agent.transfers.traffic.pause(
        {'kind': 'site', 'name': 'rennes', 'names': []}
    )
    wait(is_paused)
    # Nodes of one site are no link apart.
    manifest = a.create(DATA)
    assert read(b, manifest) == DATA
    a.agent.transfers.traffic.resume({})
    wait(lambda: not is_paused())


def test_p5_the_rest_of_what_two_nodes_read_in_part_comes_to_one(
    make, monkeypatch
):
    monkeypatch.setattr(watcher, '_DUE_SECONDS', 0.1)
    monkeypatch.setattr(fill, '_QUIET_SECONDS', 0.3)
    monkeypatch.setattr(fill, '_CHECK_SECONDS', 0.1)
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    beside(a), beside(b), knows_nodes(rennes, 'paris', 2)
    manifest = rennes.create(DATA, geo_fill='always')
    for site in (a, b):
        site.agent.transfers.traffic.incoming.set_limits(
            {'rennes': RateSchedule(500_000)}
        )
        wait(lambda site=site: site.records.get('image', IMAGE))
    for site in (b, a):
        assert read(site, manifest, start=10, length=5) == DATA[10:15]
    wait(lambda: has_complete_replica(a, manifest), 60)
    wait(lambda: not b.agent.chunks.filler.attempts.states())
    assert not has_complete_replica(b, manifest)
