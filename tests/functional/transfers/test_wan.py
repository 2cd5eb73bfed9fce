# SPDX-License-Identifier: Apache-2.0
"""Sites in network namespaces, joined by shaped links (needs root).

``test_sites`` has the same scenarios on loopback links, and
``integration/test_shaped_links`` tests the links in every run.
"""

import json
import os
import shutil
import subprocess
import time

import pytest

from tests.support.harness.requirements import needs_root
from tests.support.sites.labs import Client, Lab, command, wait

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.long,
    pytest.mark.root,
    needs_root,
    pytest.mark.skipif(not shutil.which('ip'), reason='needs iproute2'),
    pytest.mark.skipif(
        not os.path.exists('/dev/net/tun'), reason='needs TUN devices'
    ),
]


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('wan') / 'lab')
    deployment.up(('paris', 'rennes'), wan='delay=20ms,rate=50mbit')
    yield deployment
    deployment.down()
    assert deployment.directory.name and not subprocess.run(
        ['ip', 'netns', 'list'], capture_output=True, text=True
    ).stdout.count(mark(deployment))


def mark(lab):
    import hashlib

    return 'geo-' + hashlib.sha256(str(lab.directory).encode()).hexdigest()[:5]


def rtt_ms(lab):
    rows = json.loads(
        command(lab, 'rennes', 'glance-geo', 'site', 'list', '-f', 'json')
    )
    return {row['site']: row['rtt_ms'] for row in rows}['paris']


def test_an_image_crosses_a_shaped_link(lab, rng):
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    data = rng.randbytes(6_000_000)
    image = paris.create(data=data)
    rennes.wait_active(image)
    before = lab.bytes()['paris-rennes']
    started = time.monotonic()
    assert rennes.read(image).content == data
    elapsed = time.monotonic() - started
    transferred = lab.bytes()['paris-rennes'] - before
    assert len(data) < transferred < 1.15 * len(data)
    # A lower bound set by the link, not by the machine: 6 MB at 50 Mbit/s.
    assert elapsed > 0.8 * 6_000_000 * 8 / 50e6


def test_the_link_has_the_delay_asked_for_and_can_be_changed(lab):
    wait(lambda: (rtt_ms(lab) or 0) >= 40)
    lab.link('paris', 'rennes', ['delay=120ms', 'rate=50mbit'])
    wait(lambda: rtt_ms(lab) > 150, 60)
    lab.link('paris', 'rennes', ['delay=1ms', 'rate=50mbit'])
