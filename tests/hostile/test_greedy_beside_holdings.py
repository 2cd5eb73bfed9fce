# SPDX-License-Identifier: Apache-2.0
"""A project that writes all it can, where sites hold thousands of images: the
images of others come and go as they did (P4, P6)."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core.images.image_info import report_id
from glance_geo.core.records import replica_index, report_compaction
from glance_geo.core.records.replica_index import CompleteReplica
from tests.hostile import greedy, members
from tests.support.agents import wait
from tests.support.callers import caller

pytestmark = pytest.mark.system

HELD = [f'{number:08x}-2222-3333-4444-555555555555' for number in range(8000)]


@pytest.fixture
def pair(tmp_path, authority):
    """Two sites that run, on databases in files."""
    made = [
        members.Site(name, tmp_path, authority) for name in ('paris', 'rennes')
    ]
    for site in made:
        site.serve()
    for site, peer in zip(made, reversed(made), strict=True):
        site.connect([peer])
    for site in made:
        site.run()
    yield made
    for site in made:
        site.close()


def hold(site):
    """Let a site's node tell of thousands of images, most of them in pages."""
    node = f'{site.name}/{site.name}'
    for digit in report_compaction.DIGITS:
        told = [
            i for i in HELD if replica_index.image_prefix(i).startswith(digit)
        ]
        value = report_compaction.encode_page(
            {
                replica_index.fingerprint(image, 'ab' * 32): CompleteReplica(
                    1, 1, None
                )
                for image in told[100:]
            },
            {site.records.incarnation: 1},
        )
        site.records.update(
            'holding',
            replica_index.page_id(node, digit),
            lambda present, value=value: {replica_index.FIELD: value},
        )
        for image in told[:20]:
            holding = {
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
                lambda present, its=holding: {'holding': its},
            )
    site.agent.sync_service.written()


def test_p6_who_writes_all_it_can_holds_up_nobody(pair):
    paris, rennes = pair
    for site in pair:
        hold(site)
    ends = threading.Event()

    def take(number):
        """Make images as large as may be, change and delete them."""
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
                ends.wait(0.01)  # it has all that it may have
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
    # What nodes hold was told meanwhile, and is not forgotten.
    for site, other in (pair, reversed(pair)):
        node = f'{other.name}/{other.name}'
        key = replica_index.page_id(node, 'f')
        wait(lambda s=site, k=key: s.records.get('holding', k))
        assert site.agent.syncs[other.name].reachable
