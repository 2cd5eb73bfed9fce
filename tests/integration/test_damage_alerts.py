# SPDX-License-Identifier: Apache-2.0
"""P9: only lost data counts as damage, and an alert ends with its cause."""

import pytest

from glance_geo.core import errors, health
from glance_geo.core.transfer.rates import RateSchedule
from tests.support import agents
from tests.support.agents import IMAGE, data_of, has_complete_replica, wait
from tests.support.report_helpers import reported_chunk_counts

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
sites = agents.sites  # a fixture

DATA = data_of(1_500_000)


def damaged(site):
    return site.agent.status().store.damaged


def problems(site):
    return [found.text for found in health.find_problems(site.agent.status())]


def update(site, **fields):
    site.records.update('image', IMAGE, lambda _: fields)
    site.agent.sync_service.written()


def lose_all_data(site):
    site.agent.transfers.fetcher.close_idle_sessions(force=True)
    for path in site.store.pack_files():
        path.unlink()
    site.agent.chunks.maintenance.collect()


def test_p9_a_download_at_the_home_site_is_not_damage(sites, caplog):
    """A drain makes another site the home, which then downloads the image.

    The second node of a home site is in the same situation after an upload.
    """
    paris, rennes, _ = sites
    rennes.agent.transfers.traffic.incoming.set_limits(
        {'paris': RateSchedule(50_000)}
    )
    paris.create(DATA)
    update(paris, home='rennes')
    wait(lambda: any(reported_chunk_counts(rennes, 'rennes')))
    assert not damaged(rennes)
    assert 'is damaged' not in caplog.text


def test_p9_a_downloaded_replica_at_the_home_site_can_be_damaged(sites):
    paris, rennes, _ = sites
    manifest = paris.create(DATA)
    update(paris, home='rennes')
    wait(lambda: has_complete_replica(rennes, manifest))
    wait(lambda: any(reported_chunk_counts(rennes, 'rennes')))
    lose_all_data(paris)
    lose_all_data(rennes)
    wait(lambda: IMAGE in damaged(rennes))


@pytest.mark.parametrize('end', ['deleted', 'purged', 'repaired'])
def test_p9_a_damage_alert_ends_with_its_cause(sites, end):
    paris = sites[0]
    paris.create(DATA)
    wait(lambda: reported_chunk_counts(paris, 'paris'))
    packs = {path: path.read_bytes() for path in paris.store.pack_files()}
    lose_all_data(paris)
    wait(lambda: any('damaged data' in text for text in problems(paris)))
    deletion = {'status': 'deleted', 'deleted': True, 'deleted_at': 1}
    if end == 'repaired':
        for path, content in packs.items():
            path.write_bytes(content)
        assert paris.store.check_consistency()
    else:
        update(paris, deletion=deletion)
    if end == 'purged':
        for record, token in paris.records.gc.tombstones(1 << 60):
            paris.records.gc.compact_tombstone(record, token)
    wait(lambda: not damaged(paris), 10)


@pytest.mark.parametrize('part', ['watcher', 'controller'])
def test_p9_a_failing_replica_task_degrades_the_agent(
    sites, monkeypatch, part
):
    paris = sites[0]
    wait(lambda: not problems(paris))

    def fail(image):
        raise errors.StoreUnusable('input/output error')

    with monkeypatch.context() as patch:
        if part == 'watcher':
            patch.setattr(paris.agent.storage.watcher, '_notify', fail)
        else:
            patch.setattr(paris.agent.chunks, 'release', fail)
        paris.create(DATA)
        wait(lambda: paris.agent.status().health == 'degraded', 10)
        assert 'input/output error' in problems(paris)[0]
    wait(lambda: not problems(paris))
