# SPDX-License-Identifier: Apache-2.0
"""Debian 13's own Glance and libraries, with the packages of the guide."""

import dataclasses
import shlex

import pytest

from tests.releases import suites
from tests.support.manual import documents, reader
from tests.support.sites import machines

pytestmark = [pytest.mark.long, pytest.mark.root]

_FOR_TESTS = """
apt-get update
DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
    python3-pytest python3-hypothesis python3-ddt python3-oslotest \
    python3-requests-mock python3-boto3 python3-xattr python3-pymysql \
    python3-httpx redis-server gunicorn e2fsprogs \
    apache2 libapache2-mod-wsgi-py3
systemctl disable --now apache2 redis-server
"""
# Debian has Glance's tests, but not the files that they read.
_DATA_OF_TESTS = """
pip download --quiet --no-deps --dest /tmp glance==30.0.0
python3 -m zipfile --extract /tmp/glance-*.whl /tmp/wheel
cp -r /tmp/wheel/glance/tests/{etc,var} \
    /usr/lib/python3/dist-packages/glance/tests
"""


@pytest.fixture(scope='module')
def machine(tmp_path_factory):
    machines.skip_if_unavailable()
    debians, ours = documents.steps('three-sites')[:2]
    with machines.Network() as network:
        operator = reader.Reader(network, tmp_path_factory.mktemp('debian'))
        operator.install_debians(debians)
        operator.install_debians(dataclasses.replace(debians, text=_FOR_TESTS))
        template = operator.template()
        template.check_output(_DATA_OF_TESTS, online=True)
        operator.type(ours, template)
        # Remove the source, so that the tests use the installed package.
        template.check_output('cd ~/glance_geo; rm -r glance_geo *.egg-info')
        yield template


@pytest.mark.parametrize('suite', suites.ALL)
def test_debians_glance_serves(machine, suite):
    suite(lambda line: machine.run(line, seconds=3600))


def test_the_package_has_every_driver(machine):
    machine.check_output(
        'cd ~/glance_geo; python3 -m pytest -q -p no:cacheprovider '
        'tests/functional/riak/test_riak_security.py '
        'tests/unit/db/backends/test_url_secrets.py '
        f'{suites.CONFORMANCE} -k "riak or url_secrets"'
    )
    machine.check_output(
        f'cd /; python3 -c {shlex.quote(suites.LOAD_DRIVERS)}'
    )
