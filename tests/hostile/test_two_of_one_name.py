# SPDX-License-Identifier: Apache-2.0
"""Two sites that run under one name, each with keys and metadata of its own,
as after a slip of an operator (P4, P9)."""

import types

import pytest

from glance_geo.core import errors, health
from glance_geo.core.records import codec
from glance_geo.core.topology import Address
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import leader
from glance_geo.replication.cluster.duplicate_identity import (
    DuplicateSiteDetector,
)
from tests.support import agents
from tests.support.agents import IMAGE, Site, wait

authority = agents.authority  # a fixture


@pytest.fixture
def begin(tmp_path, authority, monkeypatch):
    """Return a function that makes a site that runs."""
    monkeypatch.setattr(leader, '_CHECK_SECONDS', 0.5)
    made = []

    def make(name, folder, *peers, keeps=False):
        (tmp_path / folder).mkdir()
        site = Site(name, tmp_path / folder, authority)
        site.serve()
        site.connect(peers, finds=True)
        site.agent.contacts.admission._clock = lambda: float(
            'inf'
        )  # looks each time
        if keeps:
            keep_record(site)
        made.append(site)
        site.run()
        return site

    yield make
    for site in made:
        site.stop()


def keep_record(site):
    """Let a site see its own record as it is now, whatever comes."""
    site.agent.contacts.publisher.announce()
    get = site.records.get
    kept = get('site', site.name)
    site.records.get = lambda *key: (
        kept if key == ('site', site.name) else get(*key)
    )


def others(begin):
    """Return two sites that let lyon in."""
    paris = begin('paris', 'a')
    rennes = begin('rennes', 'b', paris)
    paris.agent.contacts.admission.named |= {'rennes', 'lyon'}
    paris.agent.contacts.publisher.peers = ['lyon', 'rennes']
    paris.agent.contacts.publisher.announce()
    return paris, rennes


def is_told(site):
    """Say whether a site's operator is told of a twin."""
    level, text = health.summary(site.agent.status())
    return (
        level is health.Level.CRITICAL
        and 'lyon/lyon is already running' in text
    )


@pytest.mark.parametrize('keeps_its_record', [False, True])
def test_p9_two_sites_of_one_name_are_named_and_hold_nobody_up(
    begin, keeps_its_record
):
    """Each may end with a record that names itself, as they take each other's
    writes for lost ones of their own."""
    paris, rennes = others(begin)
    twins = [begin('lyon', at, paris, keeps=keeps_its_record) for at in 'cd']
    wait(lambda: any(map(is_told, twins)), 60)
    for number, (here, there) in enumerate(
        [(paris, rennes), (rennes, paris)] * 2
    ):
        id = f'{number}{IMAGE[1:]}'
        here.records.create('image', id, lambda present: {'name': 'x'})
        here.agent.sync_service.written()
        wait(lambda there=there, id=id: there.records.get('image', id))


def test_p7_a_peer_makes_no_site_take_itself_for_its_twin(begin):
    """It tells another address that leads to the site, as a proxy's does."""
    paris, _ = others(begin)
    lyon = begin('lyon', 'c', paris)
    lyon.records.renew_incarnation()
    forged = RecordStore(MemoryBackend(), 'lyon').create(
        'site', 'lyon', lambda _: {'site': {'address': '127.0.0.1:1'}}
    )
    asked = []

    def connect(site, address):
        asked.append(address)
        return lyon.client(site, lyon.port)

    twins = DuplicateSiteDetector(lyon.records, 'lyon', 'lyon/lyon', connect)
    twins.answering = lambda: [
        types.SimpleNamespace(get_site_status=lambda: codec.encode(forged))
    ]
    twins.check(lyon.address())
    assert asked == [Address('127.0.0.1', 1)]


def test_p9_a_twin_is_one_whatever_its_record_is_like():
    log = RecordStore(MemoryBackend(), 'lyon')
    log.create('site', 'lyon', lambda _: {'site': {'address': '127.0.0.1:1'}})
    twin = types.SimpleNamespace(
        get_site_status=lambda: b'later', close=lambda: None
    )
    twins = DuplicateSiteDetector(
        log, 'lyon', 'lyon/lyon', lambda site, address: twin
    )
    with pytest.raises(
        errors.ConfigurationInvalid, match='is already running'
    ):
        twins.check(Address('127.0.0.1', 2))
