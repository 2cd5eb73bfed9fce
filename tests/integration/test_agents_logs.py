# SPDX-License-Identifier: Apache-2.0
"""P9: the number and content of the lines that agents log."""

import logging
import subprocess
import sys
from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.api.listeners import serve_local
from glance_geo.replication.rpc.limits import Limits
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.transfer.stats import TransferTracker
from glance_geo.store.download import ImageReader
from tests.support import agents
from tests.support.agents import IMAGE, data_of, has_complete_replica, wait

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites


@pytest.fixture
def said(caplog):
    """Return a function that lists the messages containing all given words."""
    caplog.set_level(logging.INFO)
    return lambda *words: [
        text for text in caplog.messages if all(word in text for word in words)
    ]


def disable_backoff(site):
    """Disable a site's pull backoff; return a list that collects its
    failures.
    """
    failures, backend = [], site.agent.chunks
    agents.fetches_of(site)._backoff = Backoff(0.001, 0.001)
    explain = backend._explain

    def failed(image_info, request, error):
        failures.append(image_info.image)
        return explain(image_info, request, error)

    backend._explain = failed
    return failures


def test_p9_an_unavailable_image_logs_few_lines(sites, said):
    paris, rennes, _ = sites
    failures = disable_backoff(rennes)
    uploads.record(
        paris.records,
        'paris',
        IMAGE,
        b'\1' * 32,
        1000,
        geo_policy='everywhere',
    )
    paris.agent.sync_service.written()
    wait(lambda: len(failures) > 100)
    lines = said(IMAGE)
    assert 0 < len(lines) <= 2 * 6 + 1, lines
    assert all(text.count(IMAGE) == 1 for text in lines), lines


def test_p9_a_source_without_the_record_does_not_repeat_the_image_id(sites):
    """The receiver quotes this refusal in a message that names the image."""
    peer = sites[1].agent.peers['paris']
    with (
        pytest.raises(errors.PeerRefused, match='has no record') as refused,
        peer.chunks(IMAGE, bytes(32), [bytes(32)]),
    ):
        pass
    assert IMAGE not in str(refused.value)


def test_p9_a_link_failure_and_its_recovery_are_logged_once(sites, said):
    paris, rennes, nantes = sites
    syncs = [site.agent.syncs['paris'] for site in (rennes, nantes)]
    wait(lambda: all(sync.peer.reachable for sync in syncs))
    assert not said('Sync with')
    for sync in syncs:
        sync._interval = 0.01
    attempts = []
    once = syncs[0].run_once
    syncs[0].run_once = lambda: (attempts.append(1), once())
    paris.serving.stop()
    wait(lambda: all(sync.peer.reachable is False for sync in syncs))
    attempts.clear()
    wait(lambda: len(attempts) > 50)
    # One line per site, although the error changed from reset to refused.
    assert len(said('Sync with site paris')) == 2
    paris.serve(paris.port)
    wait(lambda: all(sync.peer.reachable for sync in syncs))
    attempts.clear()
    wait(lambda: len(attempts) > 10)
    assert len(said('Sync with site paris', 'recovered after')) == 2
    assert len(said('Sync with')) == 4


def test_p9_a_read_over_http_logs_its_start_and_end(sites, said, tmp_path):
    paris, rennes, _ = sites
    data = data_of(12_000_000)
    manifest = paris.create(data)
    wait(lambda: rennes.records.get('image', IMAGE))
    path = str(tmp_path / 'agent.sock')
    serving = serve_local(rennes.agent.local_server, path, Limits())
    try:
        stream, _ = ImageReader(
            rennes.store, IMAGE, manifest, LocalAgent(path)
        ).read()
        assert b''.join(stream) == data
    finally:
        serving.stop()
    assert not said('HTTP')
    rennes.agent.transfers.traffic.tracker.log_ended(force=True)
    begun, ended = said(IMAGE)
    assert begun == f'Image {IMAGE} is being fetched for a reader, from paris'
    assert f'{IMAGE} was fetched for a reader: ' in ended
    assert 'bytes received from paris in ' in ended


def test_p9_a_pull_logs_two_lines_and_a_deletion_one(sites, said):
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(3_000_000), geo_policy='everywhere')
    wait(
        lambda: (
            has_complete_replica(rennes, manifest)
            and has_complete_replica(nantes, manifest)
        )
    )
    wait(lambda: len(said(IMAGE, 'is complete', 'bytes received from')) == 2)
    paris.records.update(
        'image',
        IMAGE,
        lambda present: {'deletion': {'status': 'deleted', 'deleted': True}},
    )
    paris.agent.sync_service.written()
    wait(lambda: len(said(IMAGE, 'was deleted')) == 3)
    assert len(said(IMAGE, 'is being fetched for placement, from')) == 2
    assert len(said(IMAGE)) == 7


def test_p9_debug_logs_each_request(sites, caplog):
    caplog.set_level(logging.DEBUG)
    paris, rennes, _ = sites
    with rennes.agent.peers['paris'].records({}) as frames:
        count = len(list(frames))
    assert any(
        text.startswith('Site paris, /v1/records: ')
        and text.endswith(f'; records or chunks: {count}')
        for text in caplog.messages
    )


def test_p9_drivers_load_without_the_libraries_that_they_may_need():
    """Every glance-api loads all installed drivers, and logs an ERROR at each
    start for a driver that fails to load.
    """
    result = subprocess.run(
        [
            sys.executable,
            '-c',
            """
import logging, sys
for name in ('ipfshttpclient', 'redis', 'riak', 'psycopg2'):
    sys.modules[name] = None
logging.basicConfig(stream=sys.stdout)
from stevedore import extension
for group in ('glance_store.drivers', 'oslo.config.opts', 'glance_geo.cli'):
    found = extension.ExtensionManager(group)
    assert any('glance_geo' in each.entry_point.value for each in found)
""",
        ],
        capture_output=True,
        text=True,
        check=True,
    )
    assert 'glance_geo' not in result.stdout and 'ipfs' not in result.stdout


def test_p9_a_repeated_rejection_is_logged_at_most_once(sites, said):
    rennes = sites[1]
    for _ in range(3):
        with pytest.raises(errors.ImageDataUnavailable):
            rennes.agent.storage.ensure(IMAGE, bytes(32), [bytes(32)])
    assert len(said(IMAGE)) <= 1


def test_p9_occasional_guest_reads_log_few_lines(caplog):
    caplog.set_level('INFO')
    now = [0.0]
    tracker = TransferTracker(SimpleNamespace(monotonic=lambda: now[0]))
    for _ in range(24 * 60):
        with tracker.track_request(
            IMAGE, b'', 'paris', Priority.BOOT
        ) as record_bytes:
            record_bytes(1000, 2000)
        now[0] += 60
        tracker.log_ended()
    assert 0 < len(caplog.messages) < 12


def test_p9_a_fetch_logs_its_start_and_end(caplog):
    caplog.set_level('INFO')
    now = [0.0]
    tracker = TransferTracker(SimpleNamespace(monotonic=lambda: now[0]))
    for _ in range(10):
        with tracker.track_request(
            IMAGE, b'', 'paris', Priority.READ
        ) as record_bytes:
            assert len(caplog.messages) <= 1
            for _ in range(100):
                record_bytes(1000, 2000)
                assert len(caplog.messages) == 1
                now[0] += 0.1
    now[0] += 100
    tracker.log_ended()
    begun, ended = caplog.messages
    assert begun == f'Image {IMAGE} is being fetched for a reader, from paris'
    assert f'Image {IMAGE} was fetched for a reader: 1000000 bytes' in ended
