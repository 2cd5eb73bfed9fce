# SPDX-License-Identifier: Apache-2.0
"""Nova's and Cinder's image code from PyPI, against real sites.

nova-api uses the core site paris, and the compute host uses rennes.
"""

import hashlib
import json
import subprocess
import time

import pytest

from tests import ROOT
from tests.support.sites.labs import Client, serve

PYTHON = ROOT / '.tox/nova/bin/python'
OUTAGE_SECONDS = 8
"""Longer than all of Nova's retries together."""

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.long,
    pytest.mark.skipif(not PYTHON.exists(), reason='needs "tox -e nova"'),
]


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(
        tmp_path_factory.mktemp('lab'), ('paris', 'rennes'), workers=2
    )


@pytest.fixture
def central(lab):
    return lab.sites['paris']['endpoint']


@pytest.fixture
def edge(lab):
    return lab.sites['rennes']['endpoint']


def start(service, *arguments):
    driver = ROOT / f'tests/support/nova/{service}_driver.py'
    return subprocess.Popen(
        [PYTHON, driver, *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def result(process):
    with process:
        output = process.stdout.read()
    assert process.returncode == 0
    return json.loads(output.splitlines()[-1])


def public_image(lab, site, data=b'base', **properties):
    admin = Client(lab, site, 'root:admin:admin')
    image = admin.create(data=data, visibility='public', **properties)
    for other in lab.sites:
        Client(lab, other).wait_active(image)
    return image


def placement(lab, site, image):
    shown = Client(lab, site).show(image)
    assert shown['status'] == 'active'
    return {name: shown[name] for name in shown if name.startswith('geo_')}


def test_the_edge_finds_each_snapshot_of_a_central_api(lab, central, edge):
    base = public_image(lab, 'paris')
    images = result(start('nova', 'snapshots', central, edge, base, '20'))
    rennes = Client(lab, 'rennes')
    assert [rennes.read(image).content for image in images] == [b'disk'] * 20


@pytest.mark.parametrize(
    'policy',
    [
        {'geo_policy': 'everywhere', 'geo_lazy_boot': 'true'},
        {'geo_policy': 'sites', 'geo_sites': ','.join(['rennes'] * 50)},
    ],
    ids=['everywhere', 'truncated'],
)
def test_p7_snapshots_inherit_only_the_zones(lab, central, edge, policy):
    properties = policy | {'geo_boot_profile': 'x' * 16_384}
    base = public_image(lab, 'rennes', geo_zones='rennes', **properties)
    (snapshot,) = result(start('nova', 'snapshots', central, edge, base, '1'))
    for image in (snapshot, result(start('cinder', edge, base))):
        assert placement(lab, 'rennes', image) == {'geo_zones': 'rennes'}
    empty = result(start('nova', 'volume_backed_snapshot', central, base))
    assert placement(lab, 'paris', empty) == {}


@pytest.mark.parametrize('fault', ['link', 'local agent'])
def test_p5_a_boot_survives_a_short_outage(lab, edge, rng, fault):
    data = rng.randbytes(3_000_000)
    image = public_image(lab, 'paris', data)
    nova = start('nova', 'download', edge, image)
    assert nova.stdout.readline() == 'ready\n'
    if fault == 'link':
        lab.isolate('paris')
    else:
        lab.kill('rennes', 'agent')
    nova.stdin.close()
    time.sleep(OUTAGE_SECONDS)
    is_waiting = nova.poll() is None
    if fault == 'link':
        lab.heal()
    else:
        lab.start('rennes', 'agent')
    assert result(nova) == hashlib.sha256(data).hexdigest()
    assert is_waiting
