# SPDX-License-Identifier: Apache-2.0
"""P9: every site shows the progress of replication, in the same states."""

import itertools
import json
import random
import re

import msgspec
import pytest

from glance_geo.cmd import cells, main
from glance_geo.cmd.images import ImageShow
from glance_geo.cmd.screen import Screen
from glance_geo.core.records import replica_index
from glance_geo.core.replicas.model import Replica
from glance_geo.core.replicas.progress import Progress
from glance_geo.replication.cluster import retirement
from tests.support.cloud.programs import CommandFailed
from tests.support.cloud.replicas import MB, create_and_read, shown, states

DATA = random.Random(1).randbytes(4 * MB)
AT_RENNES = {'geo_policy': 'sites', 'geo_sites': 'rennes'}


def table(node, image, *options):
    return node.attempt('image', 'show', image, *options, format='table').text


def width(text):
    return max(map(len, text.splitlines()))


def shift_clocks(cloud, seconds):
    for node in cloud:
        node.clock_error += seconds


@pytest.fixture
def pulling(cloud):
    """An image that rennes is pulling from paris, for 40 seconds."""
    paris, rennes, _ = cloud
    rennes.reload(transfer_rate='100K')
    image = paris.images.create(DATA, **AT_RENNES)
    cloud.sleep(15)
    return image


@pytest.fixture
def failed(cloud, pulling):
    """An image whose only source rennes lost in the middle of the pull."""
    paris, rennes, _ = cloud
    cloud.cut(rennes, paris, both_ways=False)
    cloud.wait_for(lambda: rennes.status().pulls['failed'])
    rennes.reload(transfer_rate=None)
    return pulling


def test_p9_every_site_shows_a_running_transfer(cloud, pulling, monkeypatch):
    _, rennes, _ = cloud
    for node in cloud:
        row = shown(node, pulling)['rennes']
        assert (row['state'], row['node']) == ('pulling', 'rennes/rennes')
        assert row['sources'] == {'paris': pytest.approx(100_000, rel=0.5)}
        assert row['seconds_left'] and row['transferred_bytes']
        assert row['missing_bytes'] == len(DATA) - row['present_bytes']
    assert re.search('iB/s .* left ', table(rennes, pulling))
    with monkeypatch.context() as widest:  # as on a slow link
        widest.setattr(cells, 'rate', lambda _: '1023.9 KiB/s')
        widest.setattr(Progress, 'seconds_left', 59 * 60)
        assert width(table(rennes, pulling)) <= 120
    cloud.sleep(45)
    received = rennes.status().transfers.received.total_bytes()
    for node in cloud:
        row = shown(node, pulling)['rennes']
        assert (row['state'], row['missing_bytes']) == ('complete', 0)
        assert len(DATA) <= row['transferred_bytes'] <= received
        assert not row['sources']


def test_p9_watch_ends_when_replication_completes(cloud, pulling):
    *_, nantes = cloud
    lines = table(nantes, pulling, '--watch').splitlines()
    assert 'rennes (geo): pulling' in lines[2] and len(lines) < 60
    assert re.search(r'Z rennes \(geo\): complete, 100%, 3.8 of', lines[-1])
    result = nantes.attempt('image', 'show', pulling, '--watch', format='csv')
    assert '--watch does not support -f csv' in result.messages


def test_watch_prints_one_json_object_for_each_change(cloud, pulling):
    *_, nantes = cloud
    text = nantes.attempt('image', 'show', pulling, '--watch').text
    events = [*map(json.loads, text.splitlines())]
    assert all(event['image'] == pulling and event['at'] for event in events)
    assert [event['state'] for event in events[-2:]] == ['pulling', 'complete']


def test_a_terminal_keeps_only_the_last_frame(cloud, pulling, monkeypatch):
    _, rennes, _ = cloud
    monkeypatch.setattr(Screen, 'is_supported', lambda stream: True)
    text = table(rennes, pulling, '--watch')
    *frames, last = re.split('\x1b\\[[0-9]+F\x1b\\[J', text)
    assert len(frames) > 5 and any(' left ' in frame for frame in frames)
    assert '\x1b' not in last and last.count('complete') == 2


def test_ctrl_c_exits_with_status_130_and_no_traceback(monkeypatch, capsys):
    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(ImageShow, 'run', interrupted)
    assert main.main(['image', 'show', 'debian', '--watch']) == 130
    assert 'Traceback' not in capsys.readouterr().err


def test_p7_invalid_progress_from_a_peer_is_not_shown(cloud, pulling):
    _, rennes, nantes = cloud
    forgeries = [
        lambda report: None,
        lambda report: [None],
        lambda report: [report | {'site': 'paris', 'node': 'paris/paris'}],
        lambda report: [report | {'node': 'paris/paris'}],
        lambda report: [report | {'here': -1}],
        lambda report: [report | {'pull': {'state': '\x1b[2J'}}],
        lambda report: [report] * 1000,
    ]

    def forge(body):
        (report,) = msgspec.msgpack.decode(body)['reports']
        return msgspec.msgpack.encode({'reports': forgeries.pop()(report)})

    rennes.reload(transfer_rate='10K')
    rennes.tamper['/v1/progress'] = forge
    for remaining in reversed(range(len(forgeries))):
        nantes.restart()  # It would not ask again for a minute.
        cloud.sleep(2)
        rows = shown(nantes, pulling)
        assert len(forgeries) == remaining
        assert rows['rennes']['transferred_bytes'] is None
        assert rows['paris']['state'] == 'complete'


def test_a_peer_that_fails_to_report_is_not_asked_each_time(cloud, pulling):
    _, rennes, nantes = cloud
    rennes.tamper['/v1/progress'] = lambda body: b'invalid'
    rennes.requests.clear()
    for _ in range(10):
        assert shown(nantes, pulling)['rennes']['transferred_bytes'] is None
        cloud.sleep(2)
    assert rennes.requests.count('/v1/progress') == 1


def test_p9_a_partial_read_is_reported_in_bytes(cloud):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA)
    rennes.images.download(image, 2 * MB, MB)
    cloud.sleep(10)
    row = shown(nantes, image)['rennes']
    assert row['state'] == 'partial' and MB <= row['present_bytes'] < 1.5 * MB


def test_p9_compacted_reports_are_shown_like_single_ones(cloud):
    paris, _, nantes = cloud
    # A node compacts its reports once it has 16.
    for _ in range(15):
        paris.images.create(b'data', **AT_RENNES)
    image = create_and_read(cloud, paris, b'data', **AT_RENNES)

    def output():
        keys = 'site', 'node', 'state', 'present_bytes', 'source', 'reason'
        rows = nantes.run('image', 'show', image)
        return [[row[k] for k in keys] for row in rows], nantes.run(
            'image', 'list'
        )

    before = output()
    cloud.wait_for(
        lambda: all(
            replica_index.is_page(record.id)
            for record in nantes.records.list('holding')
        ),
        200,
    )
    assert output() == before
    # Rennes' compacted report shows that the image is not only at paris.
    assert (
        retirement.find_sole_replicas(
            nantes.records, 'paris', {'rennes/rennes'}
        )
        == []
    )


def test_p9_all_sites_show_a_failed_pull_identically(cloud, failed):
    paris, rennes, nantes = cloud
    for node in cloud:
        cloud.wait_for(
            lambda n=node: shown(n, failed)['rennes']['retry_seconds']
        )
        rows = shown(node, failed)
        row = rows['rennes']
        assert (row['state'], row['source']) == ('failed', 'paris')
        assert row['error'].startswith('site paris is unreachable')
        assert 20 < row['percent'] < 70 and row['since']
        assert row['present_bytes'] == pytest.approx(
            len(DATA) * row['percent'] / 100, rel=0.01
        )
        assert (rows['paris']['percent'], rows['nantes']['state']) == (
            100,
            'none',
        )
        text = table(node, failed)
        assert 'paris is unreachable' in text and width(text) <= 120
    (row,) = nantes.run('image', 'list')
    assert (row['complete_at'], row['missing_at']) == ('paris', 'rennes')
    assert 'paris' in rennes.status().pulling[failed]['error']
    cloud.heal()
    cloud.wait_for(lambda: states(paris, failed)['rennes'] == 'complete')
    assert not rennes.status().pulling


def test_p9_the_lists_show_a_failed_pull(cloud, failed):
    paris, rennes, _ = cloud
    assert len(rennes.run('transfer', 'list', '--failed')) == 1
    for options, count in {
        '--missing': 1,
        '--missing --site rennes': 1,
        '--missing --site paris': 0,
        '--site paris': 1,
        '--site rennes': 0,
        '--policy sites --at-risk': 1,
        '--policy local': 0,
    }.items():
        assert len(rennes.run('image', 'list', *options.split())) == count
    with pytest.raises(CommandFailed, match='site lyon is not a member'):
        rennes.run('image', 'list', '--site', 'lyon')
    pending = {
        row['site']: row['pending_bytes'] for row in paris.run('link', 'list')
    }
    assert pending['rennes'] > MB and pending['nantes'] == 0
    rennes.run('transfer', 'pause', '--image', failed)
    (row,) = (
        r for r in rennes.run('transfer', 'list') if r['kind'] == 'image'
    )
    assert row['paused_since'] and row['state']
    rennes.run('transfer', 'resume')
    cloud.heal()
    cloud.wait_for(lambda: not rennes.run('image', 'list', '--at-risk'))
    assert rennes.run('image', 'list', '--missing') == []
    assert rennes.run('transfer', 'retry') == {'retried': 0}


def test_p9_a_failed_pull_ends_with_its_image(cloud, failed):
    paris, rennes, _ = cloud
    paris.images.delete(failed)
    cloud.sleep(30)
    status = rennes.status()
    assert not status.pulling and not any(status.pulls.values())
    reports = map(Replica.from_record, rennes.records.list('holding'))
    assert not any(report and report.pull for report in reports)


@pytest.mark.parametrize('news', ['command', 'replica', 'site', 'image'])
def test_p9_a_failed_pull_is_retried_early_after_a_relevant_change(
    cloud, news
):
    paris, rennes, nantes = cloud
    paris.tamper = {'/v1/block': lambda body: b''}
    image = paris.images.create(b'data', geo_policy='everywhere')
    cloud.sync()
    cloud.wait_for(
        lambda: (shown(rennes, image)['rennes']['retry_seconds'] or 0) > 70,
        400,
    )
    paris.tamper = {}
    cloud.sleep(5)
    assert not rennes.has(image)
    if news == 'command':
        assert rennes.run('transfer', 'retry', '--image', image) == {
            'retried': 1
        }
    elif news == 'replica':
        nantes.images.download(image)
    elif news == 'site':
        nantes.kill()
        rennes.images.create()  # The notification of nantes fails.
        cloud.sleep(1)
        nantes.start()  # A site that returns may have the data.
    else:
        paris.images.update(image, name='renamed')
    cloud.wait_for(lambda: rennes.has(image), 30)


@pytest.mark.parametrize(
    'site, scope',
    itertools.product(('paris', 'rennes'), ('all', '--site', '--image')),
)
def test_p9_a_pause_at_either_end_is_shown_and_raises_no_alert(
    cloud, site, scope
):
    paris, rennes, _ = cloud
    pausing, other = (paris, rennes) if site == 'paris' else (rennes, paris)
    image = paris.images.create(**AT_RENNES)
    cloud.sync()
    subject = other.site if scope == '--site' else image
    pausing.run(
        'transfer', 'pause', *([] if scope == 'all' else [scope, subject])
    )
    paris.images.upload(image, b'data')
    cloud.sleep(10)
    assert all(states(node, image)['rennes'] == 'paused' for node in cloud)
    shift_clocks(cloud, 1000)  # A failure would raise an alert by now.
    status = rennes.status()
    assert (status.pulls['paused'], status.pulls['failed']) == (1, 0)
    assert not status.pulls_failing and not status.transfers.received.failures
    advice = 'at the sending site' if site == 'paris' else 'transfer resume'
    assert advice in status.pulling[image]['error']
    pausing.run('transfer', 'resume')
    cloud.wait_for(lambda: states(paris, image)['rennes'] == 'complete')


def test_a_pull_does_not_wait_for_a_site_that_is_known_to_be_down(cloud):
    paris, rennes, _ = cloud
    image = create_and_read(cloud, paris, b'data')
    cloud.isolate(paris)
    cloud.sleep(60)
    rennes.images.update(image, **AT_RENNES)
    cloud.wait_for(lambda: rennes.status().pulls['failed'], 3)
    error = rennes.status().pulling[image]['error']
    assert 'stored only at unreachable sites: paris' in error
