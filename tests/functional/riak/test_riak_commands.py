# SPDX-License-Identifier: Apache-2.0
"""Commands see all records in Riak or refuse, and pulls need only the image's.

These tests also run on a real cluster (``tests/support/riak/external.py``).
"""

import contextlib
import re
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import record_files
from tests.support.cloud.images import RequestFailed
from tests.support.harness.polling import poll
from tests.support.riak.external import CONTROL, faulty_cluster
from tests.support.riak.model import Refused

pytestmark = pytest.mark.faults

COUNT = 20
REFUSAL = 'requires every Riak node'


@pytest.fixture
def riak():
    with faulty_cluster() as cluster:
        yield cluster


@pytest.fixture
def cloud(riak, make_cloud):
    # The simulator reports its timeouts at once.
    url = riak.url(0, options='' if CONTROL else 'timeout=30')
    cloud = make_cloud('paris', 'rennes', metadata_backend=url)
    cloud.sleep(30)
    return cloud


def upload(node, count, **properties):
    """Try to upload images, and return the IDs of the successful ones."""
    images = set()
    for number in range(count):
        with contextlib.suppress(RequestFailed):
            images.add(node.images.create(b'%d' % number, **properties))
    return images


@pytest.mark.parametrize('wiped', [[], [2], [3]], ids=str)
def test_p1_scans_include_records_that_replicas_lack(riak, wiped):
    """Node 2 misses the writes. If node 3 also loses its disk, some records
    remain on a single replica.
    """
    backend = open_backend(riak.url(0))
    records = RecordStore(backend, 'paris')
    for scan in (records.list_strict, records.list_complete):
        ids = {f'{scan.__name__}-{number}' for number in range(COUNT)}
        riak.kill(2)
        for id in ids:
            records.update('image', id, lambda present: {'name': 'x'})
        for node in wiped:
            riak.kill(node)
            riak.wipe(node)
        riak.recover()
        assert ids <= {record.id for record in scan('image')}
        # The scan has repaired the replicas, from which lists are read.
        assert poll(
            lambda ids=ids: all(
                ids <= {key[6:] for _, key in backend.scan('kind/image')}
                for _ in range(9)
            ),
            60,
            0.1,
        )
    backend.close()


@pytest.mark.parametrize('fault', ['kill', 'hang', 'partition'])
def test_p1_a_scan_is_refused_while_nodes_are_missing(riak, fault):
    """The missing nodes could have the only records of the bucket."""
    with contextlib.closing(open_backend(riak.url(0))) as backend:
        getattr(riak, fault)(3, 4)
        with pytest.raises(errors.BackendUnavailable, match=REFUSAL):
            list(backend.entries())


def test_p1_commands_see_all_images_after_a_disk_was_replaced(
    riak, cloud, tmp_path
):
    paris, rennes = cloud
    images = upload(paris, 8)
    trashed = upload(paris, 8)
    for image in trashed:
        paris.images.delete(image)
    paris.stop()
    rennes.stop()

    def run(node, *words):
        riak.kill(2)
        riak.wipe(2)
        riak.start(2)
        return node.run(*words)

    run(paris, 'backup', 'create', tmp_path / 'backup', '--data', 'none')
    _, exported, _ = record_files.read(*tmp_path.glob('backup/*.geo'))
    assert {r.id for r in exported if r.kind == 'image'} == images | trashed
    assert len(run(paris, 'trash', 'purge', '--all', '--yes')) == len(trashed)
    lost = str(run(rennes, 'site', 'retire', 'paris', '--force'))
    assert all(image in lost for image in images)


def test_p1_commands_refuse_while_a_node_is_down(riak, cloud, tmp_path):
    paris, rennes = cloud
    upload(paris, 1)
    riak.kill(2)
    for words in (
        ('backup', 'create', tmp_path / 'backup'),
        ('store', 'check'),
        ('trash', 'purge', '--all', '--yes'),
        ('site', 'retire', 'rennes'),
        ('audit',),
    ):
        result = paris.attempt(*words)
        assert result.status and REFUSAL in str(result), (words, result)
    assert not list(tmp_path.glob('backup/*.geo*'))
    # The node may have been lost together with the site.
    paris.run('site', 'retire', 'rennes', '--force')


def test_p5_the_larger_side_of_a_partition_pulls_its_images(riak, cloud):
    paris, rennes = cloud
    riak.partition(3, 4)
    images = upload(paris, 12, geo_policy='everywhere')
    assert images
    cloud.wait_for(lambda: all(map(rennes.has, images)))


@pytest.mark.skipif(bool(CONTROL), reason='selects the unavailable records')
def test_p5_pulls_and_fills_need_no_advisory_record(riak, cloud, rng):
    paris, rennes = cloud
    data = rng.randbytes(8 << 20)
    pulled = paris.images.create(b'data', geo_policy='everywhere')
    filled = paris.images.create(data, geo_fill='always')
    asked = riak.ring._quorum

    def refuse_advisory(node, at, *quorum):
        if not re.match(rb'image/|site/|.*/sites$', at[2]):
            raise Refused('{pr_val_unsatisfied,2,0}')
        return asked(node, at, *quorum)

    with mock.patch.object(riak.ring, '_quorum', refuse_advisory):
        assert rennes.images.download(filled, 0, 10) == data[:10]
        cloud.wait_for(lambda: rennes.has(pulled) and rennes.has(filled))
