# SPDX-License-Identifier: Apache-2.0
"""A clock reading alone never destroys anything."""

from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.records import observed_time
from glance_geo.core.roles import Role
from glance_geo.replication.cluster import membership

pytestmark = pytest.mark.faults

MINUTE = 60
HOUR = 3600
DAY = 86_400
DATA = bytes(range(256)) * 400
FAST = {'gc_interval': 20, 'tombstone_gc_interval': 20}
# The count is stored every 8.64 seconds.
SHORT = {'geo_trash_days': 0.1}


@pytest.fixture
def pair(make_cloud):
    return make_cloud('paris', 'lyon', edge=['lyon'], **FAST)


def delete(cloud, home, deleter):
    image = home.images.create(DATA)
    cloud.sync()
    deleter.images.delete(image)
    cloud.sync()
    return image


def trashed(node):
    return [row['id'] for row in node.run('trash', 'list')]


def observed_during(cloud, node, seconds):
    before = node.records.observed.read().count_us
    cloud.sleep(seconds)
    return (node.records.observed.read().count_us - before) / 1e6


@pytest.mark.parametrize('case', ['one site', 'all sites', 'restart'])
def test_a_clock_that_is_ahead_does_not_empty_the_trash(pair, case):
    paris, lyon = pair
    image = delete(pair, paris, lyon)
    for node in pair if case == 'all sites' else [paris]:
        node.clock_error = 31 * DAY
    if case == 'restart':
        paris.restart()
    pair.sleep(MINUTE)
    assert trashed(paris) == [image]
    paris.clock_error = lyon.clock_error = 0
    restored = paris.run('trash', 'restore', image)['id']
    assert paris.images.download(restored) == DATA


@pytest.mark.parametrize('error', [-400 * DAY, 31 * DAY])
def test_a_deletion_with_a_wrong_clock_gets_the_full_period(pair, error):
    paris, lyon = cloud = pair
    image = paris.images.create(DATA)
    cloud.sync()
    lyon.clock_error = error
    lyon.images.delete(image)
    lyon.clock_error = 0
    cloud.sync()
    cloud.skip(7 * DAY - HOUR)
    cloud.sleep(2 * MINUTE)
    assert trashed(lyon) == [image] and paris.has(image)
    cloud.skip(2 * HOUR)
    assert not trashed(lyon)
    cloud.wait_for(lambda: not paris.store.images_after('', 1))


@pytest.mark.parametrize('error', [-400 * DAY, 31 * DAY])
def test_a_backup_keeps_deleted_images_by_observed_time(
    make_cloud, tmp_path, error
):
    (paris,) = cloud = make_cloud('paris')

    def retained():
        result = paris.run('backup', 'create', tmp_path / 'backup')
        return result['deleted_images']

    image = paris.images.create(DATA)
    assert retained() == 0
    paris.images.delete(image)
    for paris.clock_error in (error, 0, error, 0):
        assert retained() == 1
    cloud.skip(29 * DAY)
    assert retained() == 1
    cloud.skip(DAY)
    assert retained() == 0


def test_the_count_pauses_while_peers_dispute_the_clock(make_cloud):
    cloud = make_cloud('paris', 'rennes', 'lyon', edge=['lyon'], **SHORT)
    paris, rennes, _ = cloud
    paris.clock_error = 31 * DAY
    cloud.sleep(20)
    assert observed_during(cloud, paris, MINUTE) == 0
    assert observed_during(cloud, rennes, MINUTE) > 40
    cloud.isolate(paris)
    cloud.sleep(MINUTE)
    assert observed_during(cloud, paris, MINUTE) > 40


@pytest.mark.parametrize(
    ('peers', 'expected'),
    [
        ([], False),
        ([(Role.EDGE, DAY)], False),
        ([(Role.EDGE, DAY), (Role.EDGE, DAY)], True),
        ([(Role.CORE, -DAY)], True),
        ([(Role.CORE, DAY), (Role.CORE, 0)], False),
        ([(Role.CORE, 10 * MINUTE)], False),
    ],
)
def test_which_peers_can_dispute_a_clock(peers, expected):
    assert observed_time.is_disputed(peers) is expected


def test_the_nodes_of_a_site_count_time_once(make_cloud):
    first, second = cloud = make_cloud('paris/a', 'paris/b', **SHORT)
    assert observed_during(cloud, first, 100) == pytest.approx(100, abs=10)
    first.kill()
    assert 70 < observed_during(cloud, second, 100) < 110


def test_a_suspended_agent_observes_nothing(make_cloud):
    (paris,) = cloud = make_cloud('paris', **SHORT)
    paris.suspend()
    cloud.sleep(HOUR)
    paris.resume()
    assert observed_during(cloud, paris, 10) < 40


def test_a_jump_ends_no_task_and_no_prefetch_until_it_has_lasted(make_cloud):
    paris, rennes = cloud = make_cloud('paris', 'rennes', **FAST)
    image = paris.images.create(DATA)
    paris.run('prefetch', image, '--sites', 'rennes')
    values = {'type': 'import', 'status': 'processing'}
    task = paris.api.program.run(paris.api.db.task_create, None, values)['id']
    cloud.sync()

    def remaining():
        fields = paris.records.get('placement', image).fields
        return [
            any('rennes' in name for name in fields),
            paris.records.get('task', task) is not None,
        ]

    paris.clock_error = rennes.clock_error = 380 * DAY
    cloud.sleep(3 * MINUTE)
    assert remaining() == [True, True]
    cloud.skip(DAY)
    cloud.skip(DAY)
    cloud.wait_for(lambda: remaining() == [False, False], 300)


@pytest.mark.parametrize('days', [31, -400])
def test_a_retirement_with_a_wrong_clock_revokes_the_right_keys(cloud, days):
    paris, rennes, nantes = cloud
    issued = paris.records.get('site', 'nantes').versions[0].signer.issued
    cloud.remove(nantes)
    paris.clock_error = days * 86_400
    paris.run('site', 'retire', 'nantes', '--force')
    paris.clock_error = 0
    cloud.wait_for(lambda: rennes.status().retired == ['nantes'])
    until = membership.revoked(rennes.records.get('site', 'nantes'))
    assert issued <= until < rennes.records.now_us() + 86_400e6


def test_a_deletion_without_the_count_begins_its_period_later(pair):
    paris, _ = pair
    image = paris.images.create(DATA)
    unavailable = errors.BackendUnavailable('no quorum')
    with mock.patch.object(
        paris.records.observed, 'read', side_effect=unavailable
    ):
        paris.images.delete(image)
    for expected in ([image], []):
        pair.skip(8 * DAY)
        pair.sleep(2 * MINUTE)
        assert trashed(paris) == expected
