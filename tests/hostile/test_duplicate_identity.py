# SPDX-License-Identifier: Apache-2.0
"""Two sites that run under the same name by mistake, with separate keys and
metadata (P4, P9).
"""

import types

import pytest

from glance_geo.core import errors, health
from glance_geo.core.records import codec
from glance_geo.core.topology import Address
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import leader
from glance_geo.replication.cluster.leader import DuplicateSiteDetector
from tests.support import agents
from tests.support.agents import IMAGE, Site, wait
from tests.support.peers import peer_table

authority = agents.authority  # a fixture


@pytest.fixture
def begin(tmp_path, authority, monkeypatch):
    """Return a factory of running sites."""
    monkeypatch.setattr(leader, '_CHECK_SECONDS', 0.5)
    made = []

    def make(name, folder, *peers, keeps=False):
        (tmp_path / folder).mkdir()
        site = Site(name, tmp_path / folder, authority)
        site.serve()
        site.connect(peers, finds=True)
        site.expire_trust_cache()  # disables caching
        if keeps:
            keep_record(site)
        made.append(site)
        site.run()
        return site

    yield make
    for site in made:
        site.stop()


def keep_record(site):
    """Freeze a site's view of its own site record."""
    site.agent.contacts.publisher.announce()
    get = site.records.get
    kept = get('site', site.name)
    site.records.get = lambda *key: (
        kept if key == ('site', site.name) else get(*key)
    )


def others(begin):
    """Return two sites that trust lyon."""
    paris = begin('paris', 'a')
    rennes = begin('rennes', 'b', paris)
    paris.agent.contacts.admission.named |= {'rennes', 'lyon'}
    paris.agent.contacts.publisher.peers = ['lyon', 'rennes']
    paris.agent.contacts.publisher.announce()
    return paris, rennes


def reports_duplicate(site):
    """Return whether the health summary reports a duplicate site."""
    level, text = health.summary(site.agent.status())
    return (
        level is health.Level.CRITICAL
        and 'lyon/lyon is already running' in text
    )


@pytest.mark.parametrize('keeps_its_record', [False, True])
def test_p9_duplicate_sites_are_reported_and_do_not_block_sync(
    begin, keeps_its_record
):
    """Each may end up with a record that names itself, because it mistakes the
    other's writes for its own lost writes.
    """
    paris, rennes = others(begin)
    twins = [begin('lyon', at, paris, keeps=keeps_its_record) for at in 'cd']
    wait(lambda: any(map(reports_duplicate, twins)), 60)
    for number, (here, there) in enumerate(
        [(paris, rennes), (rennes, paris)] * 2
    ):
        id = f'{number}{IMAGE[1:]}'
        here.records.create('image', id, lambda present: {'name': 'x'})
        here.agent.sync_service.written()
        wait(lambda there=there, id=id: there.records.get('image', id))


def test_p7_peer_cannot_make_a_site_its_own_duplicate(begin):
    """The peer reports another address of the same site, such as a proxy."""
    paris, _ = others(begin)
    lyon = begin('lyon', 'c', paris)
    lyon.records.rollbacks.renew_incarnation()
    forged = RecordStore(MemoryBackend(), 'lyon').create(
        'site', 'lyon', lambda _: {'site': {'address': '127.0.0.1:1'}}
    )
    asked = []

    def connect(site, address, node):
        asked.append(address)
        return lyon.client(site, lyon.port)

    peers = peer_table('lyon', lyon.records, ['paris'])
    peers['paris'].client.get_site_status = lambda: codec.encode(forged)
    peers['paris'].record_success()
    twins = DuplicateSiteDetector(lyon.records, peers, 'lyon/lyon', connect)
    twins.check(lyon.address())
    assert asked == [Address('127.0.0.1', 1)]


def test_p9_duplicate_with_unreadable_record_is_detected():
    log = RecordStore(MemoryBackend(), 'lyon')
    log.create('site', 'lyon', lambda _: {'site': {'address': '127.0.0.1:1'}})
    twin = types.SimpleNamespace(
        get_site_status=lambda: b'later', close=lambda: None
    )
    twins = DuplicateSiteDetector(
        log,
        peer_table('lyon', log),
        'lyon/lyon',
        lambda site, address, node: twin,
    )
    with pytest.raises(
        errors.ConfigurationInvalid, match='is already running'
    ):
        twins.check(Address('127.0.0.1', 2))
