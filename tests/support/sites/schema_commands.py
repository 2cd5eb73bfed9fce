# SPDX-License-Identifier: Apache-2.0
"""Helpers for the CockroachDB schema commands."""

import os

from geolab import lab, processes


def configuration(directory, url, backend='sql'):
    directory.mkdir(exist_ok=True)
    source = 'config_source = glance_geo\n' if backend else ''
    (directory / 'glance-api.conf').write_text(
        f'[DEFAULT]\n{source}enabled_backends = geo:geo\n'
        f'[glance_geo]\ndriver = glance_geo\nsite_name = paris\n'
        f'metadata_backend = {backend}\n[database]\nconnection = {url}\n'
        f'[geo]\ngeo_store_datadir = {directory}/chunks\n'
    )
    return directory / 'glance-api.conf'


def run(program, conf, *arguments, before=()):
    return processes.run(
        [
            lab.program(program),
            *before,
            '--config-file',
            str(conf),
            *arguments,
        ],
        {**os.environ, 'PYTHONWARNINGS': 'ignore'},
    )
