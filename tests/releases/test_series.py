# SPDX-License-Identifier: Apache-2.0
"""Each series of OpenStack, from PyPI under its own pins."""

import os
import subprocess
import sys

import pytest
from geolab import processes

from tests import ROOT
from tests.releases import series, suites
from tests.support.sites import machines

pytestmark = pytest.mark.long


@pytest.mark.parametrize('suite', suites.ALL)
@pytest.mark.parametrize('name', series.GLANCE)
def test_a_series_serves(name, suite, tmp_path):
    directory = series.environment(name)
    assert any(
        item.startswith(f'glance=={series.GLANCE[name]}.')
        for item in series.installed(directory)
    )
    environment = {
        **os.environ,
        'PATH': f'{directory}/bin:{os.environ["PATH"]}',
    }
    environment.pop('PYTEST_XDIST_WORKER', None)

    def run(line):
        return subprocess.run(
            line,
            shell=True,
            cwd=ROOT,
            env=environment,
            capture_output=True,
            text=True,
        )

    suite(run)


@pytest.mark.parametrize('name', series.GLANCE)
def test_installing_and_removing_change_nothing_of_the_cloud(name, tmp_path):
    """Follows the guide, in an environment that contains only Glance."""
    directory, pins = tmp_path / 'glance', tmp_path / 'pins.txt'
    pip = [directory / 'bin/pip', '--quiet']
    install = [*pip, 'install', '--no-compile', '--constraint']
    processes.check([sys.executable, '-m', 'venv', directory])
    processes.check([*install, series.HERE / f'pins/{name}.txt', 'glance'])
    before = series.installed(directory)
    pins.write_text('\n'.join(before))
    machines.copy_source(tmp_path / 'source')
    processes.check([*install, pins, tmp_path / 'source'], os.environ)
    assert before < series.installed(directory)
    processes.check([directory / 'bin/glance-geo', '--version'])
    added = series.installed(directory) - before
    processes.check([*pip, 'uninstall', '--yes', *added])
    assert series.installed(directory) == before
    assert not [
        item for item in directory.rglob('*glance?geo*') if item.is_file()
    ]
