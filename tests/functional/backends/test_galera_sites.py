# SPDX-License-Identifier: Apache-2.0
"""Whole labs on Galera: a cluster at each site, and one across the sites."""

import subprocess
import sys

import pytest
from geolab import mariadb

from tests.support.harness.requirements import needs_root
from tests.support.sites.labs import TOOLS, Client, LabError, serve, wait

pytestmark = [pytest.mark.real_servers, pytest.mark.long]


@pytest.fixture(autouse=True, scope='module')
def needs_galera():
    try:
        mariadb.check(galera=True)
    except LabError as error:
        pytest.skip(str(error))


@pytest.fixture
def shared_lab(tmp_path):
    sites = 'paris', 'rennes', 'nantes'
    yield from serve(
        tmp_path / 'lab', sites, metadata='galera-shared', wan='delay=10ms'
    )


def test_the_demo_passes_with_a_cluster_at_each_site():
    demo = [sys.executable, TOOLS / 'demo', '--metadata', 'galera']
    subprocess.run(demo, check=True)


@needs_root
def test_upload_download_and_deletion_across_sites(shared_lab, rng):
    paris, rennes, nantes = (
        Client(shared_lab, site) for site in shared_lab.sites
    )
    data = rng.randbytes(3_000_000)
    image = paris.create(data=data)
    # No waiting: every node shows the writes that another has acknowledged.
    assert rennes.read(image).content == data

    shared_lab.isolate('nantes')
    refused = nantes.http.get(f'/v2/images/{image}')
    assert refused.status_code == 503
    assert refused.headers['Retry-After']
    # The other two nodes first have to agree on a new primary component.
    wait(lambda: rennes.delete(image).status_code in (204, 404), 120)

    shared_lab.heal()

    def is_deleted_at_nantes():
        status = nantes.http.get(f'/v2/images/{image}').status_code
        assert status in (404, 503)
        return status == 404

    wait(is_deleted_at_nantes, 180)
