# SPDX-License-Identifier: Apache-2.0
"""P9: /healthz, systemd's watchdog, and failure metrics."""

import dataclasses
import re
import select
import socket
import subprocess
import sys
import threading

import httpx
import pytest
import webob
from geolab import uploads

from glance_geo.core import errors
from glance_geo.operations import conflicts
from glance_geo.replication.monitoring import health, metrics
from tests.support import agents, nodes, servers, status_sites
from tests.support.labs import wait

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
site = status_sites.site  # a fixture

_ANOTHER_PROCESS = """\
import sys
from glance_geo.assembly import metadata
from glance_geo.cmd import configuration
from glance_geo.db.cockroachdb import events
metadata.records(configuration.read(sys.argv[1:], 'test', with_glance=False))
for event in events.SQLEvent:
    events.emit(event)
"""


def checked(status):
    response = webob.Request.blank('/healthz').get_response(
        health.with_healthz(None, status)
    )
    return (
        response.status_int,
        response.json['status'],
        response.json['reasons'],
    )


def scraped(status):
    application = metrics.application(status, 'paris')
    return webob.Request.blank('/metrics').get_response(application).text


@pytest.fixture
def systemd(tmp_path):
    """The socket at which systemd would listen."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / 'notify'))
        listener.settimeout(120)
        yield listener


def test_p3_a_disconnected_site_stays_in_its_load_balancer(site):
    assert checked(site.agent.status) == (200, 'ready', [])
    for sync in site.agent.syncs.values():
        sync.peer.reachable = False
    assert checked(site.agent.status) == (
        200,
        'degraded',
        ['site nantes is unreachable', 'site rennes is unreachable'],
    )


def test_an_untried_site_matters_only_if_it_is_a_gossip_peer(site):
    sync = site.agent.syncs['rennes']
    sync.peer.reachable, sync.peer.is_gossip_peer = None, True
    assert checked(site.agent.status)[1] == 'degraded'
    sync.peer.is_gossip_peer = False
    assert checked(site.agent.status)[1] == 'ready'


@pytest.mark.parametrize(
    'trouble',
    [
        {'stale_reason': 'restored'},
        {'retired': ['paris']},
        {'metadata_free_bytes': 0},
    ],
)
def test_a_node_that_rejects_writes_is_failing(site, trouble):
    code, state, reasons = checked(
        lambda: dataclasses.replace(site.agent.status(), **trouble)
    )
    assert (code, state, len(reasons)) == (503, 'failing', 1)


def test_without_its_backend_an_agent_is_failing_and_not_restarted(
    threaded_runtime,
):
    def status():
        raise errors.BackendUnavailable('redis://secret')

    probe = health.StatusProbe(threaded_runtime, status, timeout=120)
    code, _, (reason,) = checked(probe.status)
    assert code == 503 and 'backend' in reason and 'secret' not in reason
    assert '{site="paris",state="failing"} 1.0' in scraped(probe.status)
    assert probe.responds()
    probe.stop()


def test_a_hung_agent_is_failing_and_starves_the_watchdog(
    systemd, threaded_runtime
):
    resume, calls = threading.Event(), []
    probe = health.StatusProbe(
        threaded_runtime,
        lambda: calls.append(1) or resume.wait(120),
        timeout=0.3,
    )
    notifier = health.SystemdNotifier(
        threaded_runtime,
        {'NOTIFY_SOCKET': systemd.getsockname(), 'WATCHDOG_USEC': '40000'},
        probe,
    )
    notifier.start()
    assert systemd.recv(99) == b'READY=1'
    for _ in range(20):
        assert checked(probe.status)[:2] == (503, 'failing')
    assert wait(lambda: calls) == [1]
    assert not select.select([systemd], [], [], 0)[0]
    resume.set()
    assert systemd.recv(99) == b'WATCHDOG=1'
    notifier.stop()
    probe.stop()


def test_conflicts_are_counted_until_they_are_resolved(site):
    def counted(number):
        return f'conflicts{{site="paris"}} {number}.0' in scraped(
            site.agent.status
        )

    images = resolved, deleted, unseen = [site.image(name) for name in 'abc']
    for image in images:
        site.conflict(image)
    site.follow()
    site.agent.monitor.catalogue.prune()
    assert counted(3)
    conflicts.resolve(
        site.records, 'image', resolved, 'os', conflicts.KeepValue()
    )
    uploads.delete(site.records, deleted)
    site.follow()
    assert counted(1)
    # The watcher misses this change, as it misses records merged by an audit.
    conflicts.resolve(
        site.records, 'image', unseen, 'os', conflicts.KeepValue()
    )
    site.agent.monitor.catalogue.prune()
    assert counted(0)


def test_a_real_agent_notifies_and_counts_for_other_processes(
    tmp_path, authority, systemd, monkeypatch
):
    monkeypatch.setenv('NOTIFY_SOCKET', systemd.getsockname())
    monkeypatch.setenv('WATCHDOG_USEC', '2000000')
    monkeypatch.delenv('WATCHDOG_PID', raising=False)
    node = nodes.RunningNode(tmp_path, authority, 'paris', 'a')
    address = f'127.0.0.1:{servers.free_port()}'
    node.values['more'] = f'metrics_listen = {address}'
    http = httpx.Client(
        base_url=f'http://{address}', trust_env=False, timeout=60
    )
    node.start()
    try:
        assert systemd.recv(99) == b'READY=1'
        assert 'page' not in node.status()['servers']
        assert systemd.recv(99) == systemd.recv(99) == b'WATCHDOG=1'
        wait(lambda: http.get('/healthz').json()['status'] == 'ready')
        assert http.head('/healthz').status_code == 200
        subprocess.run(
            [
                sys.executable,
                '-c',
                _ANOTHER_PROCESS,
                '--config-file',
                node.configure(),
            ],
            check=True,
        )
        counted = re.compile(r'^glance_geo_sql_.* 1.0$', re.M)
        wait(lambda: len(counted.findall(http.get('/metrics').text)) == 5)
    finally:
        node.stop()
