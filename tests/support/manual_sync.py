# SPDX-License-Identifier: Apache-2.0
"""Sites that exchange their records without agents."""

import pytest
from geolab import uploads

from glance_geo.replication.pki import ca
from glance_geo.replication.sync import gc
from glance_geo.replication.sync.pull import pull
from tests.support import audits
from tests.support.agents import Site


@pytest.fixture
def sites(tmp_path):
    authority = tmp_path / 'ca'
    ca.create_authority(authority)
    all_sites = [
        Site(name, tmp_path, authority)
        for name in ('paris', 'rennes', 'nantes')
    ]
    for site in all_sites:
        site.serve()
    for site in all_sites:
        site.connect([peer for peer in all_sites if peer is not site])
        site.agent.contacts.publisher.announce()
    yield {site.name: site for site in all_sites}
    for site in all_sites:
        site.stop()


def client(sites, at, to):
    return sites[at].agent.peers[to]


def sync(sites, at, to):
    return pull(sites[at].records, client(sites, at, to))


def sync_sites(sites, *names):
    for _ in range(2):
        for at in names or sites:
            for to in names or sites:
                if at != to:
                    sync(sites, at, to)
    for at in names or sites:
        for to in names or sites:
            if at != to:
                gc.exchange_round(sites[at].records, client(sites, at, to))


def create(site, id, **fields):
    return site.records.create('image', id, lambda present: fields)


def delete(site, id):
    uploads.delete(site.records, id)


def compare(sites, at, *peers):
    """Audit a site against peers; return the (merged, dropped) counts."""
    results = [
        audits.audit(sites[at].records, client(sites, at, peer))
        for peer in peers
    ]
    return sum(f.merged for f in results), sum(f.dropped for f in results)


def collect_tombstones(sites, *names):
    for name in names or sites:
        agent = sites[name].agent
        from glance_geo.replication.sync import gc

        gc.collect_tombstones(
            sites[name].records,
            agent.peer_table.members(),
            0,
            agent.sync_service.tombstones,
        )
