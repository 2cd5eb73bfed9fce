# SPDX-License-Identifier: Apache-2.0
"""Helpers for images that are stored in a lab's IPFS nodes."""

import json
import random

import pytest

from tests.support import kubo
from tests.support.labs import Lab, Stores, command

SITES = ('paris', 'rennes')


def data_of(size, seed):
    return random.Random(seed).randbytes(size)


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    kubo.needed()
    ipfs_lab = Lab(tmp_path_factory.mktemp('ipfs') / 'lab')
    ipfs_lab.up(
        SITES,
        stores=Stores(('geo', 'swarm'), ipfs_timeout=3.0),
        extra=['show_multiple_locations = true'],
    )
    yield ipfs_lab
    ipfs_lab.down()


def shown(lab, site):
    return json.loads(
        command(lab, site, 'glance-geo', 'ipfs', 'show', '-f', 'json')
    )


def of(lab, site, image):
    return [row for row in shown(lab, site) if row['image'] == image]


def held(lab, site, image):
    rows = json.loads(
        command(lab, site, 'glance-geo', 'image', 'show', image, '-f', 'json')
    )
    return {
        row['site']: row['state'] for row in rows if row['store'] == 'swarm'
    }
