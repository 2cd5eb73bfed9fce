# SPDX-License-Identifier: Apache-2.0
"""Replica reports and site descriptions keep their stored format."""

import pytest

from glance_geo.core.replicas.model import PullStatus, Replica, ReplicaState
from glance_geo.core.site_info import SiteInfo
from tests.support.records.stored_records import memory_store

REPORT = {
    'image': 'i',
    'site': 'paris',
    'node': 'paris/a',
    'manifest': 'ab',
    'here': 1,
    'total': 2,
    'stored': 3,
}
PULL = {
    'state': 'failed',
    'since': 4,
    'error': 'no route',
    'next': 5,
    'pause': 6,
    'fill': 'read',
}
SITE = {
    'name': 'paris',
    'node': 'paris/a',
    'reads': 1,
    'peers': ['lyon'],
    'free': 0,
}


@pytest.mark.parametrize(
    'optional',
    [
        {},
        {'source': 'lyon', 'data': 0, 'kept': 'layout', 'pull': PULL},
        {'cid': 'bafy', 'store': 'ipfs'},
        {
            'movement': {
                'moved': 1,
                'speed': 2,
                'sources': {'lyon': 3},
                'encoding': 'stored',
            }
        },
        {'newer': [1], 'pull': {**PULL, 'newer': 2}},
    ],
)
def test_a_report_encodes_to_the_document_that_was_decoded(optional):
    document = {**REPORT, **optional}
    assert Replica.from_document(document).to_document() == document


def test_the_stored_keys_of_a_download_have_their_meaning():
    report = Replica.from_document({**REPORT, 'pull': PULL})
    assert report.pull == PullStatus(
        ReplicaState.FAILED, 4, 'no route', 5, 6, 'read'
    )
    assert report.is_stuck and not report.is_complete


def test_a_download_state_of_a_newer_release_counts_as_waiting():
    report = Replica.from_document({**REPORT, 'pull': {'state': 'newer'}})
    assert report.state is ReplicaState.WAITING


@pytest.mark.parametrize(
    'document',
    [None, 7, {}, {**REPORT, 'here': -1}, {**REPORT, 'pull': 'failed'}],
)
def test_a_malformed_report_counts_as_unknown(document):
    assert Replica.from_document(document) is None


@pytest.mark.parametrize(
    'optional',
    [
        {},
        {'release': '1.0', 'address': 'host:1', 'zone': 'eu'},
        {'nodes': {'paris/a': 'host:1', 'paris/b': 'host:2'}, 'newer': 1},
    ],
)
def test_a_site_description_encodes_to_the_stored_document(optional):
    records, document = memory_store('paris'), SITE | optional
    records.update('site', 'paris', lambda present: {'site': document})
    site_info = SiteInfo.from_record(records.get('site', 'paris'))
    assert site_info.to_document() == document


def test_a_site_without_a_record_has_published_nothing():
    assert SiteInfo.from_record(None) == SiteInfo()
