# SPDX-License-Identifier: Apache-2.0
"""Replica index pages that overlap, contradict each other, or never end.

The receiving node keeps working and still shows the reports of other sites
(P4, P7, P9).
"""

import itertools

from glance_geo.core.images.image_info import read_image_info, report_id
from glance_geo.core.records import replica_index
from glance_geo.core.records.replica_index import CompleteReplica
from glance_geo.core.replicas import report_compaction
from glance_geo.replication.replicas import replica_status
from tests.hostile import ordinary
from tests.hostile.members import OWN, assert_healthy, exchange
from tests.support.false_claims import inject_records, written

IMAGES = [f'{number:08x}{OWN[8:]}' for number in range(2000)]


def page(liar, part, images, compacted, owner='nantes/nantes'):
    """Return a valid page forged by ``liar``."""
    value = report_compaction.encode_page(
        {
            replica_index.fingerprint(image, '7' * 64): CompleteReplica(
                1, 1 << 30, 'paris'
            )
            for image in images
        },
        {liar.records.replication.incarnation: 1 << 50},
        compacted=compacted,
    )
    assert replica_index.is_valid_page(value)
    return written(
        liar,
        'holding',
        replica_index.page_id(owner, part),
        {replica_index.FIELD: value},
    )


def test_p9_pages_that_overlap_are_read(met):
    paris, rennes, nantes = met
    single = report_id(OWN, 'nantes/nantes')
    parts = ['', *'0123456789abcdef', 'ab', 'abc', '000']
    inject_records(
        nantes,
        *(
            page(nantes, part, IMAGES[at : at + 900], IMAGES[:at])
            for at, part in enumerate(parts)
        ),
        # Pages of many unknown nodes of the same site.
        *(
            page(nantes, '', IMAGES[:50], [OWN, 'x' * 900], f'nantes/n{node}')
            for node in range(100)
        ),
        written(
            nantes,
            'holding',
            single,
            {
                'holding': {
                    'image': OWN,
                    'site': 'nantes',
                    'node': 'nantes/nantes',
                    'manifest': 'ab' * 32,
                    'here': 1,
                    'total': 1,
                    'stored': 1,
                }
            },
        ),
    )
    assert exchange(paris.agent.syncs['nantes'])
    assert_healthy(paris, rennes, 1)
    # The watcher still processes all images.
    paris.agent.storage.watcher.run_once()
    assert paris.agent.storage.watcher.run_once() == 0
    image_info = read_image_info(paris.records.get('image', OWN))
    nodes = replica_status.members(
        paris.records, {'paris', 'rennes', 'nantes'}
    )
    told = list(
        replica_status.list_replicas(paris.records, image_info, nodes, ())
    )
    assert {replica.site for replica in told} <= {'paris', 'rennes', 'nantes'}


def test_p6_endless_pages_do_not_block_images(met, monkeypatch):
    """Every pull brings new pages, each claiming to replace thousands of
    reports.
    """
    paris, rennes, nantes = met
    drop, looked_for = paris.records.gc.drop_compacted_reports, []
    monkeypatch.setattr(
        paris.records.gc,
        'drop_compacted_reports',
        lambda page: looked_for.extend(page.compacted_images) or drop(page),
    )
    digits = itertools.product('0123456789abcdef', repeat=3)
    for number in range(2):
        inject_records(
            nantes,
            *(
                page(nantes, ''.join(part), IMAGES[:100], IMAGES)
                for part in itertools.islice(digits, 10)
            ),
        )
        assert exchange(paris.agent.syncs['nantes'])
        assert_healthy(paris, rennes, number)
        paris.agent.storage.watcher.run_once()
    assert 0 < len(looked_for) < 1000
    ordinary.read_all(paris.data_api)
