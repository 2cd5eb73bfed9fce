# SPDX-License-Identifier: Apache-2.0
"""Metrics, their documentation, alerts, runbooks and dashboard agree."""

import re
import shutil
import subprocess

import pytest
import yaml
from prometheus_client import ProcessCollector

from glance_geo.replication.monitoring import metrics
from tests import ROOT

DOCS = ROOT / 'doc' / 'source'
RULES = ROOT / 'etc' / 'prometheus'
(GROUP,) = yaml.safe_load((RULES / 'alerts.yml').read_text())['groups']
LABELS = {
    family.full_name: {'site', *family.labels} for family in metrics.FAMILIES
} | {
    sample.name: set()
    for metric in ProcessCollector('glance_geo', registry=None).collect()
    for sample in metric.samples
}


def test_only_metrics_and_labels_that_exist_are_named():
    files = [
        # The Ansible role's variables have the same prefix as the metrics.
        # The release notes name metrics that were removed.
        *(
            page
            for page in DOCS.rglob('*.rst')
            if page.stem not in ('ansible', 'lazy-boot', 'release-notes')
        ),
        *RULES.iterdir(),
        *ROOT.glob('etc/grafana/*'),
    ]
    named = [
        match
        for file in files
        # glance_geo_client is a package, not a metric. The metrics of
        # glance_geo_boot are checked in test_lazy_boot_files.py.
        for match in re.findall(
            r'\b(glance_geo_(?!client|boot)[a-z_]+)(\{.*?\})?',
            file.read_text(),
        )
    ]
    assert len(named) > 150
    for name, selector in named:
        assert name in LABELS
        assert set(re.findall(r'(\w+)[=!]', selector)) <= LABELS[name], name


def test_every_alert_has_a_runbook_and_a_test():
    alerts = [rule['alert'] for rule in GROUP['rules']]
    runbooks = (DOCS / 'runbooks.rst').read_text()
    assert re.findall(r'^(GlanceGeo\w+)\n=', runbooks, re.M) == alerts
    tests = (RULES / 'alerts.test.yml').read_text()
    assert set(re.findall(r'alertname="(\w+)"', tests)) == set(alerts)
    for rule in GROUP['rules']:
        anchor = rule['alert'].lower()
        assert rule['annotations']['runbook'] == f'runbooks.html#{anchor}'


@pytest.mark.skipif(
    not shutil.which('promtool'),
    reason='needs promtool: apt-get install prometheus',
)
@pytest.mark.parametrize(
    'command', ['check config prometheus.yml', 'test rules alerts.test.yml']
)
def test_promtool_agrees(command):
    subprocess.run(['promtool', *command.split()], cwd=RULES, check=True)
