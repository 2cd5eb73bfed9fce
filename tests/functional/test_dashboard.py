# SPDX-License-Identifier: Apache-2.0
"""The dashboard and the alerts, on a real Prometheus that scrapes a lab."""

import contextlib
import json
import shutil
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest
import yaml

from glance_geo.replication.monitoring import families
from tests.support import browsers, labs, servers
from tests.support.labs import wait

ETC = Path(__file__).resolve().parents[2] / 'etc'
# This lab has no IPFS, one node per site, no budgets and no attackers, and it
# is too young to have scrubbed.
_NOT_HERE = (
    'ipfs_',
    'nodes',
    'transfer_rate',
    'transfer_wait',
    'server_refused',
    'scrub_',
    'tombstones_blocked',
    'peer_estimated',
    'peer_bytes_per_s',
)

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(
        not shutil.which('prometheus'),
        reason='needs Prometheus: apt-get install prometheus',
    ),
]


@pytest.fixture(scope='module')
def used(tmp_path_factory):
    """A lab in which an image was read from afar."""
    lab = labs.Lab(tmp_path_factory.mktemp('lab'))
    lab.up(['paris', 'rennes'], status_page=True)
    try:
        paris, rennes = (labs.Client(lab, site) for site in lab.sites)
        image = paris.create('debian', b'a' * 100_000, geo_policy='on-demand')
        rennes.wait_active(image)
        assert rennes.read(image).status_code == 200
        labs.collect(lab, 'paris')
        yield lab
    finally:
        lab.down()


@pytest.fixture(scope='module')
def query(used):
    """Returns the series that Prometheus finds for an expression."""
    conf = yaml.safe_load((ETC / 'prometheus/prometheus.yml').read_text())
    conf['global'] = {'evaluation_interval': '2s'}
    conf['rule_files'] = [str(ETC / 'prometheus/alerts.yml')]
    targets = [urlsplit(its['metrics']).netloc for its in used.sites.values()]
    conf['scrape_configs'][0].update(
        scrape_interval='2s', static_configs=[{'targets': targets}]
    )
    (used.folder / 'prometheus.yml').write_text(yaml.safe_dump(conf))
    address = f'127.0.0.1:{servers.free_port()}'
    process = subprocess.Popen(
        [
            'prometheus',
            '--config.file=prometheus.yml',
            '--storage.tsdb.path=series',
            f'--web.listen-address={address}',
        ],
        cwd=used.folder,
    )
    client = httpx.Client(
        base_url=f'http://{address}', trust_env=False, timeout=60
    )

    def is_ready():
        with contextlib.suppress(httpx.TransportError):
            return client.get('/-/ready').is_success

    def ask(expression):
        answer = client.get('/api/v1/query', params={'query': expression})
        assert answer.is_success, answer.text
        return answer.json()['data']['result']

    try:
        wait(is_ready, 120)
        yield ask
    finally:
        process.kill()
        process.wait()


@pytest.fixture(scope='module')
def cut(used, query):
    """Cuts the link, and has a read fail for that."""
    paris, rennes = (labs.Client(used, site) for site in used.sites)
    image = paris.create('far', b'b' * 100_000, geo_policy='on-demand')
    rennes.wait_active(image)
    used.cut('paris', 'rennes')
    assert rennes.read(image).status_code == 503


def test_every_query_of_the_dashboard_finds_something(query, cut):
    panels = json.loads((ETC / 'grafana/glance-geo.json').read_text())[
        'panels'
    ]
    asked = [
        target['expr'].replace('$site', '.+').replace('$__rate_interval', '1m')
        for panel in panels
        for target in panel.get('targets', ())
    ]
    assert len(asked) > 30
    for each in asked:
        wait(lambda its=each: query(its), 90, each)


def test_every_metric_has_a_value(query, cut):
    for family in families.ALL:
        if not family.form.startswith(_NOT_HERE):
            wait(lambda its=family: query(its.full_name), 90, family.form)


def test_p9_a_cut_link_reaches_the_alerts_and_the_page(used, query, cut):
    wait(lambda: query('ALERTS{alertname="GlanceGeoSiteUnreachable"}'), 120)
    url = used.sites['rennes']['status_page']
    with browsers.chromium() as browser, browsers.opened(browser, url) as page:
        page.locator('#alarms li', has_text='site paris is').wait_for()
        row = page.locator('summary', has_text='debian')
        row.locator('[title^="rennes · whole"]').wait_for()
