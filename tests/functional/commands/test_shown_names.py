# SPDX-License-Identifier: Apache-2.0
"""Output shows the glossary's terms in place of the names in stored data."""

import dataclasses
import re

import pytest

from glance_geo.core import errors
from glance_geo.core.records import codec, limits, validation
from glance_geo.core.user_messages import describe_record
from tests.support.records.damage import damage

STORED_NAME = re.compile('aside|holding')


@pytest.fixture
def one_site(make_cloud):
    return make_cloud('paris')


@pytest.fixture
def paris(one_site):
    (node,) = one_site
    return node


@pytest.fixture
def report(one_site, paris):
    """Return the record of a replica report."""
    paris.images.create(b'image data')
    one_site.wait_for(lambda: list(paris.records.list('holding')))
    (record,) = paris.records.list('holding')
    return record


def output_of(node, *words, format):
    result = node.attempt(*words, format=format)
    return result.text + result.messages


@pytest.mark.parametrize(
    ('key', 'shown'),
    [
        ('holding/a.paris', 'replica-report/a.paris'),
        ('aside/0123', 'quarantine/0123'),
        ('local/paris/aside/0123', 'local/paris/quarantine/0123'),
        ('local/holding/identity', 'local/holding/identity'),
        ('namespace/holding', 'namespace/holding'),
        ('not known', 'not known'),
    ],
)
def test_only_the_kind_in_a_key_is_translated(key, shown):
    assert describe_record(key) == shown


def test_the_fields_of_replica_reports_are_translated():
    names = 'holding', 'holdings', 'prop:holding'
    assert [limits.display_name(name).split()[-1] for name in names] == [
        'replica-report',
        'replica-index',
        'holding',
    ]


@pytest.mark.parametrize('format', ['table', 'json'])
def test_a_quarantined_replica_report(paris, report, format):
    paris.records.quarantine.add(
        'dropped', report.key, 'a reason', codec.encode(report), 'rennes'
    )
    (entry,) = paris.run('quarantine', 'list')
    assert f'replica-report/{report.id}' == paris.status().quarantined[0].key
    for words in (
        ('quarantine', 'list'),
        ('quarantine', 'show', entry['id']),
        ('quarantine', 'discard', '--yes', entry['id']),
    ):
        text = output_of(paris, *words, format=format)
        assert 'replica-report/' in text and not STORED_NAME.search(text)


@pytest.mark.parametrize('format', ['table', 'json'])
def test_an_unreadable_replica_report(paris, report, format, caplog, tmp_path):
    damage(paris.records, report.key, 'cut short')
    text = output_of(paris, 'audit', format=format)
    for words in ('status', '--long'), ('quarantine', 'list'):
        shown = output_of(paris, *words, format=format)
        assert 'replica-report/' in shown
        text += shown
    text += output_of(paris, 'backup', 'create', tmp_path / 'b', format=format)
    assert 'replica-report/' in caplog.text
    assert not STORED_NAME.search(text + caplog.text)


def test_an_invalid_replica_report(report):
    with pytest.raises(errors.RecordInvalid, match='replica-report record'):
        validation.check_record(dataclasses.replace(report, id=''))
