# SPDX-License-Identifier: Apache-2.0
"""Delta transfer: if both sites have a similar image, only the differences
cross the link.
"""

import threading

import pytest

from glance_geo.core.transfer import encoding
from tests.support import agents
from tests.support.agents import IMAGE
from tests.support.updates import Update, with_deltas

pytestmark = with_deltas

authority = agents.authority  # fixtures
sites = agents.sites


def failures(site):
    return site.agent.transfers.traffic.incoming.state().failures


def test_p5_an_updated_image_is_transferred_as_deltas(sites):
    paris, rennes, _ = sites
    update = Update(paris, rennes)
    update.begin(rennes)
    # Three quarters of the chunks are new: 3 MB of incompressible data.
    assert update.rest(rennes) < 500_000
    # The statistics count the bytes that crossed the link.
    traffic = rennes.agent.transfers.traffic
    assert traffic.tracker.get_stats(update.manifest).moved < 1_500_000
    assert not failures(rennes)


@pytest.mark.agent_settings(transfer_encoding=encoding.EncodingMode.AUTO)
def test_fast_links_transfer_full_chunks(sites, monkeypatch):
    paris, rennes, _ = sites
    update = Update(paris, rennes)
    monkeypatch.setattr(encoding, 'FAST_LINK_RATE', 0.5)
    update.begin(rennes)
    assert update.rest(rennes) > 2_000_000


def test_p2_losing_the_base_falls_back_to_full_chunks(sites):
    paris, rennes, _ = sites
    update = Update(paris, rennes)
    update.begin(rennes)
    rennes.store.drop_replica(IMAGE, update.base)
    assert update.rest(rennes) > 2_000_000
    # A missing base does not count as a failure of the peer.
    assert not failures(rennes)


def test_a_source_without_the_base_sends_full_chunks(sites):
    paris, rennes, _ = sites
    update = Update(paris, rennes)
    # The peer dropped the base just after it reported the replica.
    paris.store.refs.drop(IMAGE, update.base, '0' * 16)
    update.begin(rennes)
    assert update.rest(rennes) > 2_000_000
    assert not failures(rennes)


def test_p5_nodes_that_fetch_an_update_exchange_deltas(sites):
    paris, *readers = sites
    update = Update(paris, *readers)
    for site in readers:
        update.begin(site)
    received = {}
    threads = [
        threading.Thread(
            target=lambda site=site: received.update(
                {site.name: update.rest(site)}
            )
        )
        for site in readers
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    # Without deltas, each site would receive 3 MB.
    assert len(received) == 2 and sum(received.values()) < 3_000_000
