# SPDX-License-Identifier: Apache-2.0
"""Multi-node sites: any node serves any image and responds to other sites."""

import json
import time
import types

import pytest

from glance_geo.cmd import images
from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info, report_id
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import plan
from glance_geo.core.replicas.model import Replica
from glance_geo.core.status import to_document
from glance_geo.core.topology import Address
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.operations import nodes
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas import (
    chunk_backend,
    remote_progress,
    watcher,
)
from glance_geo.replication.rpc import peer_client
from glance_geo.replication.rpc.local_messages import (
    PauseRequest,
    ResumeRequest,
)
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
def make(request, tmp_path, authority):
    """Return a function that starts nodes, each of which knows the first node
    of every other site.
    """
    backends, all_nodes = {}, []

    def begin(*names, shares=True):
        started = []
        for name in names:
            site, _, node = name.partition('/')
            backend = (
                backends.setdefault(site, MemoryBackend()) if node else None
            )
            if not shares:
                backend = None
            started.append(
                Site(
                    site,
                    tmp_path,
                    authority,
                    node or None,
                    backend,
                    **agents.marked_settings(request),
                )
            )
            started[-1].serve()
        all_nodes.extend(started)
        first = {site.name: site for site in reversed(all_nodes)}
        for site in started:
            site.connect(
                [peer for peer in first.values() if peer.name != site.name],
                finds=True,
            )
        for site in started:
            site.run()
        return started

    yield begin
    for site in all_nodes:
        if site.serving:
            site.stop()


def stop(site):
    site.stop()
    site.serving = None


def wait_for_nodes(site, of, number):
    """Wait until a site knows the nodes of another one."""

    def does():
        record = site.records.get('site', of)
        site.agent.contacts.admission.refresh()
        return len(membership.nodes_of(record, of)) == number

    wait(does, 60)


def wait_for_neighbours(site, number=1):
    wait(lambda: len(site.agent.contacts.nodes.same_site()) == number, 60)


def test_p3_a_node_reads_what_another_one_of_its_site_holds(make, caplog):
    a, b = make('paris/a', 'paris/b')
    wait_for_neighbours(b)
    manifest = a.create(DATA)
    assert read(b, manifest) == DATA
    # Placement requires a replica on every node of the image's home.
    wait(lambda: has_complete_replica(b, manifest), 60)
    wait(lambda: b.agent.status().pulls['pulling'] == 0, 60)
    assert not b.agent.chunks.inventory.damaged
    # The replica was not reported as damaged during the download either.
    assert 'is damaged' not in caplog.text


def test_p5_an_image_is_transferred_to_a_site_once(make):
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    (
        wait_for_neighbours(a),
        wait_for_neighbours(b),
        wait_for_nodes(rennes, 'paris', 2),
    )
    manifest = rennes.create(DATA, geo_policy='everywhere')
    wait(
        lambda: (
            has_complete_replica(a, manifest)
            and has_complete_replica(b, manifest)
        ),
        60,
    )
    total = a.store.view([IMAGE], manifest).chunk_counts()[1]
    assert rennes.agent.chunk_handlers.sent <= total + 1


def test_p5_nodes_of_the_same_site_are_preferred_as_sources(make):
    data = data_of(30_000_000)
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    wait_for_neighbours(b)
    manifest = rennes.create(data)
    wait(lambda: a.records.get('image', IMAGE))
    assert read(a, manifest) == data
    sent = rennes.agent.chunk_handlers.sent
    wait(lambda: b.agent.contacts.nodes.same_site())
    assert read(b, manifest) == data
    assert rennes.agent.chunk_handlers.sent == sent


def test_p9_each_node_of_a_site_is_shown(make, monkeypatch):
    """Live agent status is shown too, at other sites and at other nodes."""
    monkeypatch.setattr(remote_progress, '_IDLE_SECONDS', 0.1)
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    (
        wait_for_neighbours(a),
        wait_for_neighbours(b),
        wait_for_nodes(rennes, 'paris', 2),
    )
    rennes.create(DATA, geo_policy='everywhere')
    wait(lambda: a.records.get('image', IMAGE), 60)

    def shown(at):
        output = answer(images.ImageShow, at, monkeypatch, IMAGE, '-f', 'json')
        return {
            row['node']: (row['state'], bool(row['transferred_bytes']))
            for row in json.loads(output)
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


def replicate_to(node, manifest, *others):
    """Read an image at a node, and wait until ``others`` know of it."""
    wait(lambda: node.records.get('image', IMAGE), 60)
    assert read(node, manifest) == DATA
    node.agent.transfers.fetcher.close_idle_sessions(force=True)
    id = report_id(IMAGE, node.agent.node)

    def is_told(site):
        record = site.records.get('holding', id)
        return record and Replica.from_record(record).is_complete

    for site in others:
        wait(lambda s=site: is_told(s), 60)


def test_p8_the_node_with_the_replica_grants_the_lease(make):
    """It need not be the node that the draining site lists as its peer."""
    a, b, paris = make('rennes/a', 'rennes/b', 'paris')
    wait_for_neighbours(b), wait_for_nodes(paris, 'rennes', 2)
    manifest = paris.create(DATA)
    replicate_to(b, manifest, paris)
    drain = paris.agent.storage.drain
    drain.begin()
    wait(lambda: drain.progress and drain.progress.safe, 60)
    assert has_complete_replica(b, manifest) and b.store.refs.leases()
    assert not has_complete_replica(a, manifest) and not a.store.refs.leases()


def test_p8_drain_covers_the_replicas_of_all_nodes(make):
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    wait_for_neighbours(a), wait_for_nodes(rennes, 'paris', 2)
    manifest = rennes.create(DATA)
    replicate_to(b, manifest, a)
    drain = a.agent.storage.drain
    drain.begin()
    wait(lambda: drain.progress and drain.progress.safe, 60)
    assert drain.progress.images == 1
    ((image, _, site, _),) = rennes.store.refs.leases()
    assert (image, site) == (IMAGE, 'paris')


def test_p3_another_site_reaches_whichever_node_is_left(make):
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    (
        wait_for_neighbours(a),
        wait_for_neighbours(b),
        wait_for_nodes(rennes, 'paris', 2),
    )
    manifest = a.create(DATA)
    wait(lambda: has_complete_replica(b, manifest), 60)
    wait(lambda: rennes.records.get('image', IMAGE), 60)
    # rennes lists this node in ``peers``.
    stop(a)
    assert read(rennes, manifest) == DATA
    b.records.update('task', 'x', lambda present: {'message': 'new'})
    b.agent.sync_service.written()
    reachability = set()

    def came():
        reachability.add(rennes.agent.peer_table['paris'].reachable)
        return rennes.records.get('task', 'x')

    wait(came, 60)
    assert reachability == {True}, 'one node is not the site'
    wait(lambda: b.agent.contacts.heartbeat.is_leader(), 60)
    rennes.records.update('task', 'y', lambda present: {'message': 'new'})
    rennes.agent.sync_service.written()
    wait(lambda: b.records.get('task', 'y'), 60)


def test_p3_a_node_that_did_not_answer_once_is_asked_again(make, monkeypatch):
    """Only a retry can show that the node responds again."""
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    wait_for_neighbours(a), wait_for_nodes(rennes, 'paris', 2)
    manifest = a.create(data_of(1000), geo_policy='local')
    wait(lambda: rennes.records.get('image', IMAGE), 60)
    image_info = read_image_info(rennes.records.get('image', IMAGE))
    for peer in rennes.agent.contacts.nodes.for_site(
        rennes.agent.peers['paris']
    ).values():
        peer.last_error, peer._failed_at = 'timed out', time.monotonic()
    with pytest.raises(errors.ImageDataUnavailable, match='paris'):
        rennes.agent.transfers.source_finder.reachable_sites(
            image_info, manifest
        )
    monkeypatch.setattr(peer_client, '_UNRESPONSIVE_SECONDS', 0.0)
    rennes.agent.transfers.source_finder.reachable_sites(image_info, manifest)


def test_p7_a_node_cannot_impersonate_another(make):
    a, b = make('paris/a', 'paris/b')
    wait_for_neighbours(a)
    (to_b,) = a.agent.contacts.nodes.same_site().values()
    to_b.notify()
    to_b.node = 'paris/c'
    with pytest.raises(errors.PeerRefused, match='is node paris/b, not'):
        to_b.notify()


def test_a_second_node_is_refused_where_the_metadata_is_a_file(make):
    (a,) = make('paris/a', shares=False)
    b = Site('paris', a.folder.parent, a.authority, 'b')
    b.serve()
    b.connect([], finds=True)
    # The second node learns of the first through another site.
    b.records.merge(a.records.get('site', 'paris'))
    with pytest.raises(errors.ConfigurationInvalid, match='share'):
        b.agent.contacts.heartbeat.join()
    # A renamed node does not count as a second node.
    a.serving.stop()
    b.agent.contacts.heartbeat.join()
    b.serving.stop()


def test_a_single_node_site_announces_no_node_list(make):
    (paris,) = make('paris')
    announcement = resolved_values(paris.records.get('site', 'paris'))['site']
    assert (
        'nodes' not in announcement and announcement['node'] == 'paris/paris'
    )
    assert announcement['address'] == str(Address('127.0.0.1', paris.port))


def test_a_node_that_will_not_return_is_removed(make):
    a, b = make('paris/a', 'paris/b')
    wait_for_neighbours(a), wait_for_neighbours(b)
    manifest = b.create(DATA)
    wait(lambda: has_complete_replica(a, manifest), 60)
    wait(
        lambda: (
            _has_reported_replica(a, 'paris/a')
            and _has_reported_replica(a, 'paris/b')
        ),
        60,
    )
    agent = types.SimpleNamespace(
        call=lambda path, request: to_document(a.agent.status())
    )
    with pytest.raises(errors.PeerRefused, match='is running'):
        nodes.remove(a.records, agent, 'paris/b', False)
    stop(b)
    wait(lambda: a.agent.status().nodes['paris/b'].state == 'down', 60)
    assert nodes.remove(a.records, agent, 'paris/b', False) == []
    assert not _has_reported_replica(a, 'paris/b')
    wait(
        lambda: list(a.agent.contacts.heartbeat.list_nodes()) == ['paris/a'],
        60,
    )


def _has_reported_replica(site, node):
    """Return whether ``site`` knows that a node has a complete replica."""
    record = site.records.get('holding', report_id(IMAGE, node))
    report = record and resolved_values(record)['holding']
    return bool(
        report and report['total'] and report['here'] == report['total']
    )


def test_a_pause_applies_to_all_nodes_of_the_site(make):
    a, b, far = make('paris/a', 'paris/b', 'rennes')
    wait_for_neighbours(a)

    def is_paused():
        try:
            b.agent.transfers.traffic.pauses.check('rennes', IMAGE)
        except errors.TransferPaused:
            return True
        return False

    a.agent.transfers.traffic.pause(
        PauseRequest(kind='site', name='rennes', names=[])
    )
    wait(is_paused)
    # The pause does not apply between nodes of one site.
    manifest = a.create(DATA)
    assert read(b, manifest) == DATA
    a.agent.transfers.traffic.resume(ResumeRequest())
    wait(lambda: not is_paused())


def test_p5_only_one_node_fills_a_partly_read_image(make, monkeypatch):
    monkeypatch.setattr(watcher, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(chunk_backend, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(chunk_backend, '_QUIET_SECONDS', 0.3)
    monkeypatch.setattr(plan, 'FILL_CHECK_SECONDS', 0.1)
    a, b, rennes = make('paris/a', 'paris/b', 'rennes')
    (
        wait_for_neighbours(a),
        wait_for_neighbours(b),
        wait_for_nodes(rennes, 'paris', 2),
    )
    manifest = rennes.create(DATA, geo_fill='always')
    for site in (a, b):
        site.agent.transfers.traffic.incoming.set_limits(
            {'rennes': RateSchedule(500_000)}
        )
        wait(lambda site=site: site.records.get('image', IMAGE))
    for site in (b, a):
        assert read(site, manifest, start=10, length=5) == DATA[10:15]
    wait(lambda: has_complete_replica(a, manifest), 60)
    wait(lambda: not agents.fetches_of(b))
    assert not has_complete_replica(b, manifest)
