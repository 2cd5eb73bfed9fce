# SPDX-License-Identifier: Apache-2.0
"""The transfer faults that a simulation cannot show: agents that are killed in
a system call, and disks that are really full (P1, P2, P5).

``test_simulated_transfers.py`` has the other faults, and
``tests/functional/security/test_connections.py`` the floods of connections.
"""

import contextlib

import pytest

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.transfer import encoder
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader
from tests.support.cloud.replicas import MB
from tests.support.image_data import disks, updates

pytestmark = [pytest.mark.faults, pytest.mark.real_time]
disk = disks.disk  # a fixture

# No test depends on how fast an agent starts, or on how busy the machine is.
_TIMEOUTS = {'read_stall_timeout': 300, 'peer_timeout': 120}
both_forms = pytest.mark.parametrize(
    'mode, encoding', [('stored', 'stored'), ('smallest', 'compressed')]
)


@pytest.fixture(autouse=True)
def encode_in_threads(monkeypatch):
    """The encoder's own process would starve on a busy machine."""

    def run(directory, job, on_start):
        with contextlib.closing(ChunkStore(directory)) as store:
            yield from encoder.run(store, job)

    monkeypatch.setattr('glance_geo.assembly.encoder.run_in_child', run)


def assert_intact(node, image, data):
    assert node.images.download(image) == data and node.has(image)
    assert node.run('store', 'check', '--read-data') == []
    assert not node.store.damaged.changes()


@both_forms
def test_p1_a_read_continues_after_both_agents_were_killed(
    make_cloud, rng, mode, encoding
):
    cloud = make_cloud('paris', 'rennes', transfer_encoding=mode, **_TIMEOUTS)
    paris, rennes = cloud
    image, data = updates.create(cloud, paris, rng, encoding, 8 * MB)
    cloud.sync()
    (manifest,) = read_image_info(rennes.records.get('image', image)).manifests
    # Fill the cache before paris becomes a process of its own.
    lookup = ImageData(image, manifest), [], 0, mode == 'smallest'
    encodings = paris.agent.transfers.encodings
    cloud.wait_for(lambda: not encodings.find(*lookup).is_pending)
    paris.spawn()
    # At this rate, the download cannot end before the kills.
    rennes.spawn(transfer_rate=50_000)
    # This reader outlives the node's services, as glance-api would.
    agent = LocalAgent(str(rennes.directory / 'agent.sock'), 300)
    with contextlib.closing(ChunkStore(rennes.data / 'chunks')) as store:
        pieces, _ = ImageReader(store, image, manifest, agent).read()
        first = next(pieces)
        rest = cloud.background(b''.join, pieces)
        # The agent runs the request for the rest of the first block.
        cloud.wait_for(lambda: rennes.status().reads.waiting)
        for node in cloud:
            node.kill()
        assert not (rest.done() or rennes.has(image))
        rennes.spawn(transfer_rate=None)
        paris.spawn()
        is_correct = first + rest.result(300) == data
        assert is_correct
    assert_intact(rennes, image, data)


@both_forms
@pytest.mark.usefixtures('disk')  # It skips the test without root.
def test_p2_a_read_succeeds_on_a_disk_without_a_free_byte(
    make_cloud, rng, mode, encoding
):
    cloud = make_cloud('paris', transfer_encoding=mode, **_TIMEOUTS)
    paris, rennes = *cloud, cloud.add('rennes')
    with contextlib.closing(disks.SmallDisks()) as mounts:
        chunks = mounts.mount(rennes.data / 'chunks', 80)
        paris.stop()
        cloud.start()
        image, data = updates.create(cloud, paris, rng, encoding, 4 * MB)
        cloud.sync()
        # The agent has begun to store the replica when the disk fills up.
        assert rennes.images.download(image, 0, 100_000) == data[:100_000]
        filler = chunks / 'something else'
        with filler.open('wb', 0) as file, contextlib.suppress(OSError):
            while True:
                file.write(bytes(MB))
        is_correct = rennes.images.download(image) == data
        assert is_correct and not rennes.has(image)
        filler.unlink()
        assert_intact(rennes, image, data)
        rennes.kill()
