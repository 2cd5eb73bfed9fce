# SPDX-License-Identifier: Apache-2.0
"""P4: audits between agents over TLS."""

import pytest

from tests.support import agents
from tests.support.agents import Site

authority = agents.authority  # a fixture


@pytest.fixture
def pair(tmp_path, authority):
    """Two sites with equal records and no background tasks."""
    paris, rennes = both = [
        Site(name, tmp_path, authority) for name in ('paris', 'rennes')
    ]
    for site in both:
        site.serve()
    paris.connect([rennes])
    rennes.connect([paris])
    for site in both:
        site.agent.contacts.publisher.announce()
    for number in range(40):
        paris.records.create('image', f'{number}', lambda _: {'name': 'x'})
    for _ in range(2):
        assert rennes.agent.syncs['paris'].attempt()
        assert paris.agent.syncs['rennes'].attempt()
    yield both
    for site in both:
        site.stop()


def record_requests(site, monkeypatch):
    """Return a list that collects the request paths that a site receives."""
    paths = []
    calls = site.agent.peer_server._calls
    for path, call in list(calls.items()):

        def noting(peer, message, path=path, call=call):
            paths.append(path)
            return call(peer, message)

        monkeypatch.setitem(calls, path, noting)
    return paths


def lose_and_repair(site, maintenance):
    for number in (3, 7):
        site.records.backend.delete(f'image/{number}')
    assert maintenance.audit() and maintenance.last.merged == 2
    assert all(site.records.get('image', f'{n}') for n in range(40))


def test_p4_agents_compare_ranges(pair, monkeypatch):
    paris, rennes = pair
    paris.agent.sync_service.digests.prepare()
    paths = record_requests(paris, monkeypatch)
    maintenance = rennes.agent.syncs['paris'].maintenance
    assert not maintenance.audit() and paths == ['/v1/ranges']
    lose_and_repair(rennes, maintenance)
    assert set(paths) == {'/v1/ranges', '/v1/states'}


def test_p4_a_site_that_has_just_started_is_audited(pair, monkeypatch):
    """A site with few records scans them on the first request."""
    paris, rennes = pair
    paths = record_requests(paris, monkeypatch)
    lose_and_repair(rennes, rennes.agent.syncs['paris'].maintenance)
    assert set(paths) == {'/v1/ranges', '/v1/states'}
    assert rennes.agent.syncs['paris'].attempt()
    assert not paris.agent.peer_server.rejections.state()
    assert not paris.serving.state().rejected
