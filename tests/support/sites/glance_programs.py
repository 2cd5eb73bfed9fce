# SPDX-License-Identifier: Apache-2.0
"""Run Glance's programs with glance_geo in their configuration."""

import os
import subprocess
import sys

import pytest

from tests.support.harness import preloaded

CONF = """\
[DEFAULT]
config_source = {source}
enabled_backends = geo:geo

[glance_geo]
driver = {driver}
site_name = {site}
metadata_backend = {metadata}
agent_socket = {directory}/agent.sock
fence_dir = {directory}
{more}
"""


PROGRAM = """\
import glance.db
from glance.common import config
config.parse_args([])
data_api = glance.db.get_api()
print(type(data_api).__name__, getattr(data_api, '__name__', ''))
"""


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a Python program with a configuration.

    With ``is_cold``, the program starts before any module is imported.
    """

    def call(text=None, program=PROGRAM, is_cold=False, **values):
        values = {
            'source': 'glance_geo',
            'driver': 'glance_geo',
            'site': 'paris',
            'more': '',
            'directory': tmp_path,
            'metadata': f'sqlite:///{tmp_path}/m.db',
            **values,
        }
        path = tmp_path / 'glance-api.conf'
        path.write_text(CONF.format(**values) if text is None else text)
        program = program.replace(
            'parse_args([])', f'parse_args(["--config-file", "{path}"])'
        )
        if not is_cold:
            return preloaded.run_python(program, tmp_path)
        return subprocess.run(
            [sys.executable, '-W', 'ignore', '-c', program],
            capture_output=True,
            text=True,
            cwd=tmp_path,
            env={**os.environ, 'PYTHONPATH': ''},
        )

    return call
