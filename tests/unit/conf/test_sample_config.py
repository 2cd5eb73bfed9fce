# SPDX-License-Identifier: Apache-2.0
"""The sample configuration matches the options and is usable."""

import os
import subprocess
import sys
from pathlib import Path

from geolab import isolation

from tests import ROOT


def test_the_sample_is_up_to_date(tmp_path):
    generated = tmp_path / 'sample.conf'
    subprocess.run(
        [
            str(Path(sys.executable).parent / 'oslo-config-generator'),
            '--namespace',
            'glance_geo',
            '--wrap-width',
            '78',
            '--output-file',
            str(generated),
        ],
        env={
            **os.environ,
            isolation.SCRATCH_VARIABLE: '',
        },  # keeps the real defaults
        check=True,
        capture_output=True,
    )
    assert (
        generated.read_text()
        == (ROOT / 'etc' / 'glance-geo-site.conf.sample').read_text()
    ), 'run "make config"'


def test_the_sample_describes_every_choice():
    sample = (ROOT / 'etc' / 'glance-geo-site.conf.sample').read_text()
    assert 'Possible values' in sample and 'No description' not in sample


def test_drivers_options_can_share_a_group():
    """glance_store registers them in one group if stores are not named."""
    from glance_store import backend
    from oslo_config import cfg

    conf = cfg.ConfigOpts()
    backend.register_opts(conf)
    assert 'geo_store_datadir' in conf.glance_store
    assert 'ipfs_api' in conf.glance_store
