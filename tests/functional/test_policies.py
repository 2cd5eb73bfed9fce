# SPDX-License-Identifier: Apache-2.0
"""Each placement policy, set with the real client at one of four real sites,
and its effect at all of them.
"""

import json
import os

import pytest
from geolab import processes

from tests.support.disk_images import text_of
from tests.support.labs import (
    MAX_IDLE_AGENT_THREADS,
    Client,
    Lab,
    Stores,
    command,
    openstack,
    wait,
)

HOME, NEAR, *OVERSEAS = SITES = ('eu-paris', 'eu-rennes', 'us-york', 'us-rome')
COMPLETE, SHARD, NONE = 'complete', 'shard', 'none'
# Placement -> (final replica state at each site, sites that may read).
EXPECTED = {
    (): ([COMPLETE, NONE, NONE, NONE], SITES),
    ('geo_policy=local',): ([COMPLETE, NONE, NONE, NONE], [HOME]),
    ('geo_policy=sites', 'geo_sites=us-york'): (
        [COMPLETE, NONE, COMPLETE, NONE],
        [HOME, 'us-york'],
    ),
    ('geo_policy=everywhere',): ([COMPLETE] * 4, SITES),
    ('geo_policy=everywhere', 'geo_zones=eu-*'): (
        [COMPLETE, COMPLETE, NONE, NONE],
        [HOME, NEAR],
    ),
    ('geo_policy=replicas', 'geo_zones=eu-*'): (
        [COMPLETE, COMPLETE, NONE, NONE],
        [HOME, NEAR],
    ),
    ('geo_policy=replicas', 'geo_replicas=4'): ([COMPLETE] * 4, SITES),
    # The home site evicts all but its shard only when it needs the space.
    ('geo_policy=spread',): ([COMPLETE, SHARD, SHARD, SHARD], SITES),
}


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('policies') / 'lab')
    deployment.up(SITES, stores=Stores(('geo',)))
    yield deployment
    deployment.down()


def replica_states(lab, image):
    """Return an image's replica state at each site, as the last site sees
    it.
    """
    rows = json.loads(
        command(
            lab, SITES[-1], 'glance-geo', 'image', 'show', image, '-f', 'json'
        )
    )
    states = {row['site']: row['state'] for row in rows}
    return [states.get(site) for site in SITES]


def test_p9_each_policy_places_replicas_and_restricts_reads(lab, tmp_path):
    images = {}
    for number, placement in enumerate(EXPECTED):
        path = tmp_path / f'{number}.raw'
        path.write_bytes(text_of(1_500_000, number))
        arguments = [f'--property={each}' for each in placement]
        images[placement] = openstack(
            lab,
            HOME,
            *('image', 'create', '--public', '--file', str(path), *arguments),
            *('-f', 'value', '-c', 'id', ' '.join(placement) or 'default'),
        ).strip()
    for placement, image in images.items():
        expected, _ = EXPECTED[placement]
        wait(
            lambda its=image, has=expected: replica_states(lab, its) == has,
            90,
            f'{placement}: not {expected}',
        )
    for number, (placement, image) in enumerate(images.items()):
        _, readers = EXPECTED[placement]
        for site in SITES:
            answer = Client(lab, site).read(image)
            if site in readers:
                assert answer.content == text_of(1_500_000, number), placement
            else:
                assert answer.status_code == 403, (placement, site)


def test_idle_agents_run_few_threads(lab):
    """The threads of earlier transfers and requests exit."""
    agents = [
        pid
        for pid, service in processes.running(lab.directory).items()
        if service.endswith('/agent')
    ]
    assert len(agents) == len(SITES)
    for pid in agents:
        wait(
            lambda pid=pid: (
                len(os.listdir(f'/proc/{pid}/task')) <= MAX_IDLE_AGENT_THREADS
            ),
            120,
            'an idle agent has too many threads',
        )
