# SPDX-License-Identifier: Apache-2.0
"""The dashboard and the alerts, on a real Prometheus that scrapes a lab."""

import contextlib
import json
import os
import random
import re
import shutil
import subprocess
from urllib.parse import urlsplit

import httpx
import pytest
import yaml

from glance_geo.replication.monitoring import metrics
from tests import ROOT
from tests.support.servers import browsers, servers
from tests.support.sites import labs
from tests.support.sites.labs import wait

ETC = ROOT / 'etc'
DASHBOARD = json.loads((ETC / 'grafana/glance-geo.json').read_text())
GRAFANA = os.environ.get('GLANCE_GEO_TEST_GRAFANA')
# This lab has no IPFS, one node per site, no budgets, no attackers and no
# third site that could relay, and it is too young to have scrubbed.
_NOT_HERE = (
    'ipfs_',
    'mass_deletion',
    'nodes',
    'transfer_rate',
    'transfer_throttled',
    'server_rejections',
    'scrub_',
    'tombstones_blocked',
    'peer_estimated',
    'peer_relayed',
    'peer_throughput',
)

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.long,
    pytest.mark.skipif(
        not shutil.which('prometheus'),
        reason='needs Prometheus: apt-get install prometheus',
    ),
]


@pytest.fixture(scope='module')
def used(tmp_path_factory):
    """A lab in which an image was read at a remote site."""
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


@contextlib.contextmanager
def _served(command, port, ready, **arguments):
    """Run a server; yield its client once the path ``ready`` answers."""
    client = httpx.Client(
        base_url=f'http://127.0.0.1:{port}', trust_env=False, timeout=60
    )

    def is_ready():
        assert process.poll() is None, command
        with contextlib.suppress(httpx.TransportError):
            return client.get(ready).is_success

    with client, subprocess.Popen(command, **arguments) as process:
        try:
            wait(is_ready, 300, command[0])
            yield client
        finally:
            process.kill()


@pytest.fixture(scope='module')
def prometheus(used):
    conf = yaml.safe_load((ETC / 'prometheus/prometheus.yml').read_text())
    conf['global'] = {'evaluation_interval': '2s'}
    conf['rule_files'] = [str(ETC / 'prometheus/alerts.yml')]
    targets = [urlsplit(its['metrics']).netloc for its in used.sites.values()]
    conf['scrape_configs'][0].update(
        scrape_interval='2s', static_configs=[{'targets': targets}]
    )
    (used.directory / 'prometheus.yml').write_text(yaml.safe_dump(conf))
    port = servers.free_port()
    command = [
        'prometheus',
        '--config.file=prometheus.yml',
        '--storage.tsdb.path=series',
        f'--web.listen-address=127.0.0.1:{port}',
    ]
    with _served(command, port, '/-/ready', cwd=used.directory) as client:
        yield client


@pytest.fixture(scope='module')
def query(prometheus):
    """Returns the series that Prometheus finds for an expression."""

    def ask(expression):
        answer = prometheus.get('/api/v1/query', params={'query': expression})
        assert answer.is_success, answer.text
        return answer.json()['data']['result']

    return ask


@pytest.fixture
def grafana(prometheus, tmp_path):
    """A Grafana that has this Prometheus, and calls no other server."""
    port = servers.free_port()
    settings = {
        'SERVER_HTTP_ADDR': '127.0.0.1',
        'SERVER_HTTP_PORT': port,
        'PATHS_DATA': tmp_path,
        'LOG_MODE': 'console',
        'LOG_LEVEL': 'warn',
        'AUTH_ANONYMOUS_ENABLED': 'true',
        'AUTH_ANONYMOUS_ORG_ROLE': 'Admin',
        'ANALYTICS_REPORTING_ENABLED': 'false',
        'ANALYTICS_CHECK_FOR_UPDATES': 'false',
        'ANALYTICS_CHECK_FOR_PLUGIN_UPDATES': 'false',
        'PLUGINS_PUBLIC_KEY_RETRIEVAL_DISABLED': 'true',
        'SECURITY_DISABLE_GRAVATAR': 'true',
        'SECURITY_ANGULAR_SUPPORT_ENABLED': 'false',
    }
    with _served(
        [f'{GRAFANA}/bin/grafana', 'server', f'--homepath={GRAFANA}'],
        port,
        '/api/health',
        env={f'GF_{name}': str(value) for name, value in settings.items()},
    ) as client:
        source = {
            'name': 'Prometheus',
            'type': 'prometheus',
            'access': 'proxy',
            'url': str(prometheus.base_url),
            'jsonData': {'timeInterval': '2s'},
        }
        client.post('/api/datasources', json=source).raise_for_status()
        yield client


@pytest.fixture(scope='module')
def cut(used, query):
    """Transfer an image, then cut the link so that a read fails."""
    paris, rennes = (labs.Client(used, site) for site in used.sites)
    wait(lambda: len(query('up == 1')) == 2, 120)
    data = random.Random(1).randbytes(20_000_000)
    image = paris.create('near', data, geo_policy='on-demand')
    rennes.wait_active(image)
    assert rennes.read(image).status_code == 200
    image = paris.create('far', b'b' * 100_000, geo_policy='on-demand')
    rennes.wait_active(image)
    used.cut('paris', 'rennes')
    assert rennes.read(image).status_code == 503


def test_every_dashboard_query_returns_data(query, cut):
    expressions = [
        target['expr'].replace('$site', '.+').replace('$__rate_interval', '1m')
        for panel in DASHBOARD['panels']
        for target in panel.get('targets', ())
    ]
    assert len(expressions) > 30
    for expression in expressions:
        wait(lambda its=expression: query(its), 90, expression)


def test_every_metric_has_a_value(query, cut):
    for family in metrics.FAMILIES:
        if not family.form.startswith(_NOT_HERE):
            wait(lambda its=family: query(its.full_name), 90, family.form)


def test_p9_a_cut_link_reaches_the_alerts_and_the_page(used, query, cut):
    wait(lambda: query('ALERTS{alertname="GlanceGeoSiteUnreachable"}'), 120)
    url = used.sites['rennes']['status_page']
    with browsers.chromium() as browser, browsers.opened(browser, url) as page:
        page.locator('#alarms li', has_text='site paris is').wait_for()
        row = page.locator('summary', has_text='debian')
        row.locator('[title^="rennes · complete"]').wait_for()


@pytest.mark.skipif(not GRAFANA, reason='needs GLANCE_GEO_TEST_GRAFANA')
def test_grafana_draws_every_panel(grafana, cut, tmp_path):
    imported = grafana.post(
        '/api/dashboards/db', json={'dashboard': DASHBOARD}
    ).raise_for_status()
    url = grafana.base_url.join(imported.json()['url'])
    with browsers.chromium() as browser:
        # Grafana draws only the panels that are in the window.
        page = browser.new_page(viewport={'width': 1600, 'height': 2150})
        page.set_default_timeout(120_000)
        page.goto(f'{url}?kiosk&from=now-3m&refresh=10s')
        try:
            for panel in DASHBOARD['panels']:
                if panel['type'] == 'row':
                    continue
                drawn = page.locator(f'[data-panelid="{panel["id"]}"]')
                if panel['type'] == 'timeseries':
                    drawn.locator('canvas').wait_for()
                else:
                    drawn.get_by_text(re.compile(r'^\d')).wait_for()
        finally:
            page.screenshot(path=tmp_path / 'dashboard.png')
