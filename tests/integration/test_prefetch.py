# SPDX-License-Identifier: Apache-2.0
"""Prefetch: an operator replicates images to sites before they are read there,
and every site shows the progress (P9).
"""

import json
import time
from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.cmd import prefetch as commands
from glance_geo.core import errors
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.operations import prefetch, prefetch_status
from tests.support import agents
from tests.support.agents import IMAGE, data_of, has_complete_replica, wait
from tests.support.commands import answer, at_site

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
sites = agents.sites  # a fixture
HOUR = 3600 * 1_000_000


def request(hours=24, by=None):
    now = time.time_ns() // 1000
    return PrefetchRequest(
        now + hours * HOUR, None if by is None else now + by * HOUR
    )


def request_prefetch(site, *names, **when):
    image = site.records.get('image', IMAGE)
    prefetch.request_images(site.records, [image], names, request(**when))
    site.agent.sync_service.written()


def prefetch_statuses(site, **which):
    agent = SimpleNamespace(call=site.agent.local_server._dispatch)
    result, silent = prefetch_status.get_status(site.records, agent, **which)
    assert silent is None
    return {entry.site: entry for entry in result}


def wait_for_metadata(sites):
    for site in sites:
        wait(lambda s=site: s.records.get('image', IMAGE))
        wait(lambda s=site: len(list(s.records.list('site'))) == len(sites))


def test_a_prefetched_image_stays_until_the_request_ends(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(1_500_000))
    wait_for_metadata(sites)
    # Any site can request a prefetch for any other.
    request_prefetch(nantes, 'rennes', by=2)
    wait(lambda: has_complete_replica(rennes, manifest))
    wait(lambda: prefetch_statuses(paris)['rennes'].is_complete)
    assert not nantes.store.replicas()
    evictor = rennes.agent.chunks.evictor
    assert not evictor.evictable()
    prefetch.cancel(paris.records)
    paris.agent.sync_service.written()
    wait(lambda: len(evictor.evictable()) == 1)
    assert has_complete_replica(rennes, manifest)
    wait(lambda: not prefetch_statuses(rennes))


def test_a_site_that_was_down_prefetches_after_restart(sites):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(1_500_000))
    wait_for_metadata(sites)
    port = rennes.port
    rennes.serving.stop()
    rennes.agent.syncs.stop()
    rennes.agent.storage.watcher.stop()
    request_prefetch(paris, 'rennes', by=2)
    wait(lambda: prefetch_statuses(paris)['rennes'].is_unreachable)
    assert not prefetch_statuses(paris)['rennes'].is_complete
    # The restarted agent has to learn of the request.
    rennes.connect([site for site in sites if site is not rennes])
    rennes.serve(port)
    rennes.run()
    wait(lambda: has_complete_replica(rennes, manifest))
    wait(lambda: prefetch_statuses(paris)['rennes'].is_complete)


def test_lateness_is_reported_and_cancel_stops_at_once(sites):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(9_000_000))
    wait_for_metadata(sites)
    rennes.agent.transfers.traffic.incoming.set_limits(
        {'paris': RateSchedule(500_000)}
    )
    now = time.time_ns() // 1000
    prefetch.request_images(
        paris.records,
        [paris.records.get('image', IMAGE)],
        ['rennes'],
        PrefetchRequest(now + HOUR, now + 8_000_000),
    )
    paris.agent.sync_service.written()
    # Lateness is predicted before the deadline.
    seen = []
    wait(
        lambda: (
            seen.append(prefetch_statuses(paris)['rennes'])
            or seen[-1].expected
        )
    )
    assert seen[-1].is_late and seen[-1].expected > seen[-1].request.by
    wait(lambda: rennes.agent.status().prefetches_late == 1)
    prefetch.cancel(paris.records, [IMAGE], ['rennes'])
    paris.agent.sync_service.written()
    fetches = agents.fetches_of(rennes)
    wait(lambda: not fetches and not fetches.running(), 8)
    assert (
        not has_complete_replica(rennes, manifest)
        and not rennes.agent.status().prefetches_late
    )


def test_narrower_zones_stop_a_prefetch(sites):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(9_000_000))
    wait_for_metadata(sites)
    rennes.agent.transfers.traffic.incoming.set_limits(
        {'paris': RateSchedule(500_000)}
    )
    request_prefetch(paris, 'rennes')
    wait(lambda: rennes.store.replicas())
    paris.place(geo_zones='paris,nantes')
    wait(lambda: prefetch_statuses(rennes)['rennes'].excluded_reason)
    fetches = agents.fetches_of(rennes)
    wait(lambda: not fetches.running(), 8)
    assert not has_complete_replica(rennes, manifest)
    with pytest.raises(errors.ConfigurationInvalid, match='geo_zones=paris'):
        request_prefetch(paris, 'rennes')


# -- the commands -------------------------------------------------------------
def test_the_commands_ask_wait_list_and_cancel(sites, monkeypatch):
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(1_500_000), os='linux')
    wait_for_metadata(sites)

    def run(kind, *arguments, site=paris):
        return json.loads(
            answer(kind, site, monkeypatch, '-f', 'json', *arguments)
        )

    result = run(
        commands.Prefetch,
        *('--property', 'os=linux', '--sites', 'rennes,nant*'),
        *('--by', '06:00', '--wait'),
    )
    assert has_complete_replica(rennes, manifest) and has_complete_replica(
        nantes, manifest
    )
    assert {(row['site'], row['state'], row['late']) for row in result} == {
        ('rennes', 'complete', False),
        ('nantes', 'complete', False),
    }
    rows = run(commands.PrefetchList, '--sites', 'rennes')
    assert [(row['image'], row['site']) for row in rows] == [(IMAGE, 'rennes')]
    assert 'rennes' in answer(commands.PrefetchList, paris, monkeypatch)
    assert run(
        commands.PrefetchCancel, '--image', 'x', '--sites', 'rennes'
    ) == [{'image': IMAGE, 'site': 'rennes'}]
    assert len(run(commands.PrefetchCancel, '--all')) == 1
    assert run(commands.PrefetchCancel, '--all') == []
    assert run(commands.PrefetchList) == []


@pytest.mark.parametrize(
    'arguments, why',
    [
        (('--image', 'nosuch', '--sites', 'rennes'), 'no image nosuch'),
        (('--image', 'x', '--sites', 'lyon'), 'no member site matches lyon'),
        (('--project', 'none', '--sites', '*'), 'no image has project none'),
        (('--sites', 'rennes'), 'select images with'),
    ],
)
def test_invalid_selections_are_rejected(sites, monkeypatch, arguments, why):
    sites[0].create(data_of(1000))
    wait_for_metadata(sites)
    command, _ = at_site(commands.Prefetch, sites[0], monkeypatch)
    parsed = command.get_parser('x').parse_args(list(arguments))
    with pytest.raises(errors.ConfigurationInvalid, match=why):
        command.run(parsed)


@pytest.mark.parametrize('text', ['6', '24:00', '2001-01-01', 'soon', ''])
def test_invalid_or_past_deadlines_are_rejected(text, capsys):
    parser = commands.Prefetch(SimpleNamespace(), None).get_parser('x')
    with pytest.raises(SystemExit):
        parser.parse_args(['--by', text])
    assert 'argument --by' in capsys.readouterr().err


def test_a_time_of_day_means_its_next_occurrence():
    now = time.time()
    for text in ('00:00', '6:00', '23:59'):
        result = commands._parse_deadline(text) / 1e6
        assert now < result <= now + 25 * 3600
        assert time.strftime('%H:%M', time.localtime(result)) == f'{text:0>5}'


def test_many_images_at_once(sites):
    paris, rennes, _ = sites
    images = [f'11111111-2222-3333-4444-{n:012}' for n in range(5)]
    for number, image in enumerate(images):
        data = data_of(20_000 + number)
        uploads.create(paris.records, paris.store, 'paris', image, data)
    paris.agent.sync_service.written()
    wait(lambda: len(list(paris.records.list('site'))) == len(sites))
    result = prefetch.find_images(paris.records, 'paris', images)
    assert not prefetch.request_images(
        paris.records, result, ['rennes'], request(by=1)
    )
    paris.agent.sync_service.written()
    wait(lambda: len(rennes.store.replicas()) == 5)
