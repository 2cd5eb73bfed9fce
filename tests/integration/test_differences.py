# SPDX-License-Identifier: Apache-2.0
"""Images that are like others which both ends have: of what changed, only the
difference crosses the link."""

import threading

import pytest

from glance_geo.replication.rpc import framing
from tests.support import agents
from tests.support.agents import IMAGE
from tests.support.updates import Update

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites


@pytest.fixture
def slow(monkeypatch):
    """Have all links seem slow once something came over them."""
    monkeypatch.setattr(framing, 'DELTA_RATE_THRESHOLD', float('inf'))


def failures(site):
    return site.agent.transfers.traffic.incoming.state()['failures']


def test_p5_of_an_updated_image_only_what_changed_comes(sites, slow):
    paris, rennes, _ = sites
    update = Update(paris, rennes)
    update.begin(rennes)
    # Three quarters of it are new: three megabytes, which nothing compresses.
    assert update.rest(rennes) < 500_000
    # What is counted is what crossed the link.
    traffic = rennes.agent.transfers.traffic
    assert traffic.tracker.get_stats(update.manifest).moved < 1_500_000
    assert not failures(rennes)


def test_where_links_are_fast_all_of_it_comes(sites, monkeypatch):
    paris, rennes, _ = sites
    update = Update(paris, rennes)
    monkeypatch.setattr(framing, 'DELTA_RATE_THRESHOLD', 0.5)
    update.begin(rennes)
    assert update.rest(rennes) > 2_000_000


def test_p2_a_base_that_goes_meanwhile_costs_nothing_but_bytes(sites, slow):
    paris, rennes, _ = sites
    update = Update(paris, rennes)
    update.begin(rennes)
    rennes.store.drop_replica(IMAGE, update.base)
    assert update.rest(rennes) > 2_000_000
    # It was no failure of the other site's.
    assert not failures(rennes)


def test_who_has_no_base_gives_whole_chunks(sites, slow):
    paris, rennes, _ = sites
    update = Update(paris, rennes)
    # It was told that it has it a moment ago.
    paris.store.refs.drop(IMAGE, update.base, '0' * 16)
    update.begin(rennes)
    assert update.rest(rennes) > 2_000_000
    assert not failures(rennes)


def test_p5_nodes_that_fetch_an_update_tell_each_other_what_changed(
    sites, slow
):
    paris, *readers = sites
    update = Update(paris, *readers)
    for site in readers:
        update.begin(site)
    came = {}
    reading = [
        threading.Thread(
            target=lambda site=site: came.update(
                {site.name: update.rest(site)}
            )
        )
        for site in readers
    ]
    for each in reading:
        each.start()
    for each in reading:
        each.join()
    # Three megabytes for each otherwise.
    assert len(came) == 2 and sum(came.values()) < 3_000_000
