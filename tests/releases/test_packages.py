# SPDX-License-Identifier: Apache-2.0
"""The packages build completely and without warnings from a source archive.

The source is a copy of the working tree without ``.git`` and ignored files.
It equals the output of ``git archive``, plus any uncommitted changes.
"""

import configparser
import dataclasses
import email
import os
import re
import subprocess
import tarfile
import zipfile

import pytest

from tests import ROOT
from tests.support.manual import documents, reader
from tests.support.sites import machines

pytestmark = pytest.mark.long

# Matches "warning:", "WARNING" and "SomeWarning:", but no file name.
WARNING = re.compile(r'^.*(?:[Ww]arning:|WARNING|DEPRECATION).*', re.M)
BUILD_TOOLS = """
apt-get update
DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
    python3-pip python3-setuptools lintian
"""


def files(top, *directories):
    """Return the files under ``directories``, as paths relative to ``top``."""
    found = {
        str(path.relative_to(top))
        for directory in directories
        for path in (top / directory).rglob('*')
        if path.is_file()
    }
    assert found
    return found


@pytest.fixture(scope='module')
def version():
    config = configparser.ConfigParser()
    config.read(ROOT / 'setup.cfg')
    return config['metadata']['version']


@pytest.fixture(scope='module')
def source(tmp_path_factory):
    directory = tmp_path_factory.mktemp('source')
    machines.copy_source(directory)
    return directory


@pytest.fixture(scope='module')
def dist(source):
    """Run ``make dist``, fail on any warning, and return its directory."""
    done = subprocess.run(
        ['make', 'dist'],
        cwd=source,
        env={
            name: value
            for name, value in os.environ.items()
            if not name.startswith(('PYTHON', 'MAKE', 'TOX_'))
        },
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert done.returncode == 0, done.stdout
    assert 'running bdist_wheel' in done.stdout, 'the build log is hidden'
    assert WARNING.findall(done.stdout) == []
    return source / 'dist' / 'python'


@pytest.mark.parametrize(
    ('name', 'top', 'package'),
    [
        ('glance_geo', '.', 'glance_geo'),
        ('python_glance_geo_client', 'client', 'glance_geo_client'),
        ('glance_geo_boot', 'compute', 'glance_geo_boot'),
    ],
)
def test_a_wheel_has_exactly_the_files_of_its_package(
    source, dist, version, name, top, package
):
    stem = f'{name}-{version}'
    with zipfile.ZipFile(dist / f'{stem}-py3-none-any.whl') as wheel:
        names = wheel.namelist()
        metadata = email.message_from_bytes(
            wheel.read(f'{stem}.dist-info/METADATA')
        )
    code = {each for each in names if not each.startswith(stem)}
    assert code == files(source / top, package)
    assert f'{stem}.dist-info/licenses/LICENSE' in names
    assert f'{stem}.dist-info/entry_points.txt' in names
    assert metadata['Version'] == version
    assert any(';' not in each for each in metadata.get_all('Requires-Dist'))


def test_the_server_includes_its_configuration_files(source, dist, version):
    stem = f'glance_geo-{version}'
    with tarfile.open(dist / f'{stem}.tar.gz') as sdist:
        names = {each.removeprefix(f'{stem}/') for each in sdist.getnames()}
    assert files(source, 'etc') <= names
    prefix = f'{stem}.data/data/etc/glance-geo/'
    with zipfile.ZipFile(dist / f'{stem}-py3-none-any.whl') as wheel:
        names = {each.removeprefix(prefix) for each in wheel.namelist()}
    assert 'glance-geo-site.conf.sample' in names
    assert files(source / 'etc', 'grafana', 'metadefs', 'prometheus') <= names


@pytest.mark.root
def test_the_debian_packages_are_complete_and_pass_lintian(
    source, version, tmp_path
):
    machines.skip_if_unavailable()
    contents = {
        'glance-geo': files(source, 'glance_geo'),
        'python3-glance-geo-client': files(
            source / 'client', 'glance_geo_client'
        ),
        'glance-geo-boot': files(source / 'compute', 'glance_geo_boot'),
    }
    with machines.Network() as network:
        operator = reader.Reader(network, tmp_path)
        step = documents.steps('three-sites')[0]
        operator.install_debians(dataclasses.replace(step, text=BUILD_TOOLS))
        operator.start_machine('builder')
        machine = operator.sites['builder']
        machines.copy_source(machine.path('/root/source'))
        build = 'source/deploy/debian/build'
        script = f'exec 2>&1; {build} /srv; {build} --compute /srv'
        log = machine.check_output(script, online=True)
        assert WARNING.findall(log) == []
        for name, expected in contents.items():
            field = machine.check_output(
                f'dpkg-deb --field /srv/{name}.deb Version'
            )
            assert field.strip().replace('~', '') == version
            listing = machine.check_output(
                f'dpkg-deb --contents /srv/{name}.deb'
            )
            assert not [f for f in expected if f'/{f}\n' not in listing]
        machine.check_output(
            'lintian --allow-root --fail-on error,warning /srv/*.deb'
        )
