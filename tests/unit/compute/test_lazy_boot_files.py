# SPDX-License-Identifier: Apache-2.0
"""The unit, the sample configuration and the alerts fit the service."""

import dataclasses
import re

from glance_geo_boot import settings
from glance_geo_boot.metrics import Metrics
from tests import ROOT

SAMPLE = ROOT / 'compute/etc/glance-geo-boot.conf.sample'


def test_the_sample_shows_every_option_with_its_default():
    shown = dict(re.findall(r'^#(\w+) = (.*)', SAMPLE.read_text(), re.M))
    assert shown.keys() == {option.name for option in settings.OPTIONS}
    for option in settings.OPTIONS:
        assert option.default is None or shown[option.name] == str(
            option.default
        )


def test_the_alerts_name_metrics_that_exist(tmp_path):
    path = tmp_path / 'boot.prom'
    host = dataclasses.replace(
        settings.load([str(SAMPLE)]),
        state_dir=tmp_path,
        metrics_file=str(path),
    )
    Metrics(host).write()
    rules = (ROOT / 'etc/prometheus/alerts.yml').read_text()
    named = re.findall(r'glance_geo_boot_\w+(?:\{.*?\})?', rules)
    assert named and all(f'\n{name} ' in path.read_text() for name in named)
