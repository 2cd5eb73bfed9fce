# SPDX-License-Identifier: Apache-2.0
"""A greedy project at sites with thousands of replicas does not delay other
projects (P4, P6).
"""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core.images.image_info import report_id
from glance_geo.core.records import replica_index
from glance_geo.core.records.replica_index import CompleteReplica
from glance_geo.core.replicas import report_compaction
from tests.hostile import greedy, members
from tests.support.agents import wait
from tests.support.callers import caller

pytestmark = pytest.mark.system

HELD = [f'{number:08x}-2222-3333-4444-555555555555' for number in range(8000)]


@pytest.fixture
def pair(tmp_path, authority):
    """Two running sites with SQLite databases."""
    created = [
        members.Site(name, tmp_path, authority) for name in ('paris', 'rennes')
    ]
    for site in created:
        site.serve()
    for site, peer in zip(created, reversed(created), strict=True):
        site.connect([peer])
    for site in created:
        site.run()
    yield created
    for site in created:
        site.close()


def publish_reports(site):
    """Publish replica reports for thousands of images, mostly in pages."""
    node = f'{site.name}/{site.name}'
    for digit in report_compaction.DIGITS:
        image_ids = [
            i for i in HELD if replica_index.image_prefix(i).startswith(digit)
        ]
        value = report_compaction.encode_page(
            {
                replica_index.fingerprint(image, 'ab' * 32): CompleteReplica(
                    1, 1, None
                )
                for image in image_ids[100:]
            },
            {site.records.replication.incarnation: 1},
        )
        site.records.update(
            'holding',
            replica_index.page_id(node, digit),
            lambda present, value=value: {replica_index.FIELD: value},
        )
        for image in image_ids[:20]:
            report = {
                'image': image,
                'site': site.name,
                'node': node,
                'manifest': 'ab' * 32,
                'here': 1,
                'total': 2,
                'stored': 1,
            }
            site.records.update(
                'holding',
                report_id(image, node),
                lambda present, its=report: {'holding': its},
            )
    site.agent.sync_service.written()


def test_p6_greedy_writer_does_not_block_other_projects(pair):
    paris, rennes = pair
    for site in pair:
        publish_reports(site)
    ends = threading.Event()

    def take(number):
        """Create, update and delete large image records in a loop."""
        context, count = caller('greedy'), 0
        while not ends.is_set():
            id = f'{number:04x}{count:04x}-9999-3333-4444-555555555555'
            its = {'id': id, 'status': 'queued', 'owner': 'greedy'}
            try:
                paris.data_api.image_create(
                    context,
                    {**its, 'properties': {'a': 'x' * 60_000, 'b': 'y'}},
                )
                for step in range(5):
                    paris.data_api.image_tag_create(context, id, f't{step}')
                paris.data_api.image_destroy(context, id)
            except greedy.REFUSED:
                ends.wait(0.01)  # the project is at its limit
            count += 1
            paris.agent.sync_service.written()
        return count

    context = caller('modest')
    with ThreadPoolExecutor(4) as pool:
        taking = [pool.submit(take, number) for number in range(4)]
        try:
            for number in range(6):
                here, there = pair if number % 2 else reversed(pair)
                id = f'{number:08x}-8888-3333-4444-555555555555'
                here.data_api.image_create(
                    context, {'id': id, 'status': 'queued', 'owner': 'modest'}
                )
                here.agent.sync_service.written()
                wait(lambda there=there, id=id: there.records.get('image', id))
                assert id in {
                    image['id']
                    for image in there.data_api.image_get_all(context)
                }
        finally:
            ends.set()
        assert all(done.result() > 5 for done in taking)
    # The replica reports were replicated meanwhile.
    for site, other in (pair, reversed(pair)):
        node = f'{other.name}/{other.name}'
        key = replica_index.page_id(node, 'f')
        wait(lambda s=site, k=key: s.records.get('holding', k))
        assert site.agent.peer_table[other.name].reachable
