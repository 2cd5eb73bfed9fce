# SPDX-License-Identifier: Apache-2.0
"""P9: /healthz, systemd's watchdog, and failure metrics."""

import dataclasses
import itertools
import re
import select
import socket
import subprocess
import sys
import threading

import httpx
import pytest
import webob

from glance_geo.core import errors
from glance_geo.core.status import PeerStatus
from glance_geo.replication.monitoring import health, metrics
from tests.support.harness.polling import poll
from tests.support.servers import servers

_ANOTHER_PROCESS = """\
import sys
from glance_geo.assembly import metadata
from glance_geo.cmd import configuration
from glance_geo.db.sql import events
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


def test_p3_a_disconnected_site_stays_in_its_load_balancer(cloud):
    paris, *_ = cloud
    cloud.wait_for(lambda: checked(paris.status) == (200, 'ready', []))
    cloud.isolate(paris)
    cloud.sleep(60)
    assert checked(paris.status) == (
        200,
        'degraded',
        ['site nantes is unreachable', 'site rennes is unreachable'],
    )


@pytest.mark.parametrize(
    'change, expected',
    [
        # A site that was never tried matters only if it is a gossip peer.
        (
            {'peers': [PeerStatus('lyon', gossip_peer=False)]},
            (200, 'ready', 0),
        ),
        ({'peers': [PeerStatus('lyon')]}, (200, 'degraded', 1)),
        # The node rejects writes.
        ({'stale_reason': 'restored'}, (503, 'failing', 1)),
        ({'retired': ['paris']}, (503, 'failing', 1)),
        ({'metadata_free_bytes': 0}, (503, 'failing', 1)),
    ],
)
def test_healthz_follows_the_status(make_cloud, change, expected):
    (paris,) = make_cloud('paris')
    status = dataclasses.replace(paris.status(), **change)
    code, state, reasons = checked(lambda: status)
    assert (code, state, len(reasons)) == expected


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
    assert poll(lambda: calls, 60, 0.01) and calls == [1]
    assert not select.select([systemd], [], [], 0)[0]
    resume.set()
    assert systemd.recv(99) == b'WATCHDOG=1'
    notifier.stop()
    probe.stop()


def test_conflicts_are_counted_until_they_are_resolved(cloud):
    paris, rennes, _ = cloud
    images = resolved, deleted, _ = [paris.images.create() for _ in range(3)]
    cloud.sync()
    for node, image in itertools.product((paris, rennes), images):
        node.images.update(image, os=node.site)
    cloud.wait_for(lambda: paris.status().conflicts == 3)
    assert 'conflicts{site="paris"} 3.0' in scraped(paris.status)
    rennes.images.update(resolved, os='linux')
    rennes.images.delete(deleted)
    cloud.wait_for(lambda: paris.status().conflicts == 1)


@pytest.mark.real_time
def test_a_real_agent_notifies_and_counts_for_other_processes(
    make_cloud, systemd, monkeypatch
):
    (paris,) = cloud = make_cloud('paris')
    monkeypatch.setenv('NOTIFY_SOCKET', systemd.getsockname())
    monkeypatch.setenv('WATCHDOG_USEC', '2000000')
    monkeypatch.delenv('WATCHDOG_PID', raising=False)
    address = f'127.0.0.1:{servers.free_port()}'
    paris.spawn(metrics_listen=address)
    assert systemd.recv(99) == b'READY=1'
    assert 'page' not in paris.status().servers
    assert systemd.recv(99) == systemd.recv(99) == b'WATCHDOG=1'
    config = f'--config-file={paris.config_file}'
    subprocess.run(
        [sys.executable, '-c', _ANOTHER_PROCESS, config], check=True
    )
    counted = re.compile(r'^glance_geo_sql_.* 1.0$', re.M)
    with httpx.Client(
        base_url=f'http://{address}', trust_env=False, timeout=60
    ) as http:
        assert http.get('/healthz').json()['status'] == 'ready'
        assert http.head('/healthz').status_code == 200
        cloud.wait_for(
            lambda: len(counted.findall(http.get('/metrics').text)) == 5
        )
