# SPDX-License-Identifier: Apache-2.0
"""P9: the number and content of the lines that agents log."""

import logging
import random
import subprocess
import sys
from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.stats import TransferTracker
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.transfers import request_block
from tests.support.records.markers import ID

DATA = random.Random(3).randbytes(6_000_000)


@pytest.fixture
def logged(caplog):
    """Return a function that lists the messages containing all given words."""
    caplog.set_level(logging.INFO)
    return lambda *words: [
        text for text in caplog.messages if all(word in text for word in words)
    ]


def test_p9_failing_downloads_of_an_image_log_few_lines(make_cloud, logged):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    uploads.record(
        paris.records, 'paris', ID, b'\1' * 32, 1000, geo_policy='everywhere'
    )
    cloud.sync()
    while paris.requests.count('/v1/block') < 30:
        rennes.run('transfer', 'retry')
        cloud.sleep(0.5)
    lines = logged(ID)
    assert 0 < len(lines) <= 7
    assert all(text.count(ID) == 1 for text in lines), lines


def test_p9_repeated_failures_of_a_read_are_logged_once(cloud, logged):
    paris, rennes, _ = cloud
    image = paris.images.create(b'data', geo_policy='local')
    cloud.sync()
    counts = set()
    for _ in range(3):
        with pytest.raises(RequestFailed):
            rennes.images.download(image)
        counts.add(len(logged(image)))
    assert len(counts) == 1


def test_p9_a_source_without_the_record_does_not_repeat_the_image_id(cloud):
    """The receiver quotes this refusal in a message that names the image."""
    paris, rennes, _ = cloud
    with pytest.raises(errors.PeerRefused, match='has no record') as refused:
        request_block(rennes, paris, (ID, bytes(32)))
    assert ID not in str(refused.value)


def test_p9_each_peer_logs_an_outage_and_its_end_once(cloud, logged, caplog):
    paris, _, _ = cloud
    cloud.sleep(5)
    caplog.clear()
    paris.kill()
    cloud.sleep(60)
    assert len(logged('Sync with site paris')) == 2
    paris.start()
    cloud.sleep(30)
    assert len(logged('Sync with site paris', 'recovered after')) == 2
    assert len(logged('Sync with')) == 4


def test_p9_a_read_logs_its_start_and_end(cloud, logged):
    paris, rennes, _ = cloud
    image = paris.images.create(DATA)
    cloud.sync()
    rennes.images.download(image)
    cloud.wait_for(lambda: logged(image, 'was fetched'))
    started, ended = logged(image, 'fetched')
    assert (
        started == f'Image {image} is being fetched for a reader, from paris'
    )
    assert f'{image} was fetched for a reader: 600' in ended
    assert 'bytes received from paris in ' in ended


def test_p9_a_replica_logs_two_lines_and_its_deletion_one(cloud, logged):
    paris, _, _ = cloud
    image = paris.images.create(DATA, geo_policy='everywhere')
    before = len(logged(image))
    cloud.wait_for(lambda: all(node.has(image) for node in cloud))
    paris.images.delete(image)
    cloud.sleep(60)
    assert len(logged(image, 'is being fetched for placement, from')) == 2
    assert len(logged(image, 'is complete', 'bytes received from')) == 2
    assert len(logged(image, 'is in the trash')) == 3
    encoded = logged(image, 'was encoded for other sites')
    assert len(logged(image)) == before + 7 + len(encoded), logged(image)


def test_p9_the_debug_level_logs_each_request(cloud, logged, caplog):
    paris, rennes, _ = cloud
    caplog.set_level(logging.DEBUG)
    with rennes.client(paris).records({}) as frames:
        count = len(list(frames))
    assert logged('Site paris, /v1/records: ', f'; records: {count}')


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


def test_p9_occasional_guest_reads_log_few_lines(caplog):
    caplog.set_level('INFO')
    now = [0.0]
    tracker = TransferTracker(SimpleNamespace(monotonic=lambda: now[0]))
    for _ in range(24 * 60):
        with tracker.track_request(
            ID, b'', 'paris', Priority.BOOT
        ) as record_bytes:
            record_bytes(1000, 2000)
        now[0] += 60
        tracker.log_ended()
    assert 0 < len(caplog.messages) < 12
