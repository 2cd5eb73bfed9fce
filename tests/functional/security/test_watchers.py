# SPDX-License-Identifier: Apache-2.0
"""Status page clients can neither block the agent nor access anything else."""

import contextlib
import http.client
import itertools

import httpx
import pytest

from glance_geo.replication.monitoring.catalogue import View
from glance_geo.replication.monitoring.page import WATCHERS_MAXIMUM, Board
from tests.support.sites import status_sites
from tests.support.sites.labs import wait

pytestmark = pytest.mark.hostile

site = status_sites.site  # a fixture


def watch(site, stack):
    """Open the event stream without reading it, and return the HTTP status."""
    connection = http.client.HTTPConnection('127.0.0.1', site.port, timeout=60)
    stack.callback(connection.close)
    connection.request('GET', '/events')
    return stack.enter_context(connection.getresponse()).status


def test_stalled_watchers_are_limited_and_block_nothing(site):
    with contextlib.ExitStack() as stack:
        for _ in range(WATCHERS_MAXIMUM):
            assert watch(site, stack) == 200
        assert watch(site, stack) == 503
        assert site.get('').status_code == 200
        assert site.get('healthz').json()['status'] == 'ready'
    with contextlib.ExitStack() as stack:
        for _ in range(WATCHERS_MAXIMUM):
            wait(lambda: watch(site, stack) == 200, 60)


def test_head_requests_use_no_watcher_slot(site):
    with httpx.Client(trust_env=False, timeout=60) as client:
        for _ in range(2 * WATCHERS_MAXIMUM):
            assert client.head(f'{site.url}events').status_code == 200


def test_ever_new_searches_get_a_quarter_of_one_thread(runtime, simulation):
    clock, spans = runtime.clock, []

    class SlowModel:
        def overview(self):
            return {}

        def image_list(self, view):
            began = clock.monotonic()
            clock.sleep(0.25)
            spans.append((began, clock.monotonic()))
            return {}

    board = Board(runtime, SlowModel())
    board.start()
    for search in range(WATCHERS_MAXIMUM):
        board.watch(View(str(search)))
        simulation.run(0.2)
    assert len(spans) > 4
    for (began, ended), (again, _) in itertools.pairwise(spans):
        assert again - ended > 2.9 * (ended - began)


@pytest.mark.parametrize(
    'path, host, status',
    [
        ('', 'localhost:1', 200),
        ('', '[::1]:1', 200),
        ('events', 'rebound.example', 403),
        ('healthz', 'balancer.example', 200),
        ('%2e%2e/page.py', 'localhost', 404),
        ('%ff', 'localhost', 404),
        ('events?page=x', 'localhost', 400),
        ('events?search=%ff', 'localhost', 400),
    ],
)
def test_only_the_page_is_served(site, path, host, status):
    assert site.get(path, host=host).status_code == status


def test_untrusted_text_is_truncated_and_forges_no_event(site):
    site.conflict(site.image('a\n\nevent: list\ndata: {}\n\n\u202egnp'))
    sync = site.agent.syncs['rennes']
    sync.peer.error, sync.peer.estimated_rtt = (
        '\x1b' + 'x' * 1_000_000,
        float('inf'),
    )
    site.follow()
    overview = site.event('overview')
    _, link = overview['links']
    assert link['error'] == f'?{"x" * 298}…'
    assert link['estimated_rtt_ms'] is None
    assert overview['conflicts'] and 'secret' not in str(overview)
    assert site.event('row')['name'] == 'a event: list data: {} ?gnp'
