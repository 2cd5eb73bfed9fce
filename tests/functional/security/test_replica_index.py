# SPDX-License-Identifier: Apache-2.0
"""Replica index pages that overlap, contradict each other, or never end.

The receiving node keeps working and still shows the reports of other sites
(P4, P7, P9).
"""

import pytest

from glance_geo.core.images.image_info import report_id
from glance_geo.core.records import replica_index
from glance_geo.core.records.replica_index import CompleteReplica
from glance_geo.core.replicas import report_compaction
from tests.support.attacks.members import (
    PULL_SECONDS,
    assert_healthy,
    inject_records,
    written,
)
from tests.support.attacks.ordinary import IMAGE
from tests.support.cloud import replicas

pytestmark = pytest.mark.hostile

IMAGES = [f'{number:08x}{IMAGE[8:]}' for number in range(2000)]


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


def test_p9_pages_that_overlap_are_read(byzantine):
    paris, _, nantes = byzantine
    image = paris.images.create(b'data')
    byzantine.cut(nantes, paris, both_ways=False)
    parts = ['', *'0123456789abcdef', 'ab', 'abc', '000']
    report = {'image': image, 'site': 'nantes', 'node': nantes.name}
    report |= {'manifest': 'ab' * 32, 'here': 1, 'total': 1, 'stored': 1}
    inject_records(
        nantes,
        *(
            page(nantes, part, IMAGES[at : at + 900], IMAGES[:at])
            for at, part in enumerate(parts)
        ),
        # Pages of many unknown nodes of the same site.
        *(
            page(nantes, '', IMAGES[:50], [image], f'nantes/n{n}')
            for n in range(100)
        ),
        written(
            nantes,
            'holding',
            report_id(image, nantes.name),
            {'holding': report},
        ),
    )
    byzantine.sleep(PULL_SECONDS)
    assert not paris.status().quarantined
    assert paris.records.get(
        'holding', replica_index.page_id('nantes/n99', '')
    )
    byzantine.isolate(nantes)
    assert_healthy(byzantine)
    byzantine.sleep(PULL_SECONDS)
    assert replicas.states(paris, image)['paris'] == 'complete'


def test_p6_endless_pages_do_not_block_images(byzantine, monkeypatch):
    """Every pull brings new pages, each claiming to replace thousands of
    reports.
    """
    paris, _, nantes = byzantine
    gc = type(paris.records.gc)
    drop, looked_for = gc.drop_compacted_reports, []

    def count(self, page):
        looked_for.extend(page.compacted_images)
        return drop(self, page)

    monkeypatch.setattr(gc, 'drop_compacted_reports', count)
    for first in '01':
        inject_records(
            nantes,
            *(
                page(nantes, f'0{first}{n}', IMAGES[:100], IMAGES)
                for n in '012'
            ),
        )
        byzantine.sleep(PULL_SECONDS)
        assert_healthy(byzantine)
    assert 0 < len(looked_for) < len(IMAGES)
