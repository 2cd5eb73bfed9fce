# SPDX-License-Identifier: Apache-2.0
"""The status pages and metrics of a lab's agents."""

from urllib.parse import urlsplit

from geolab import planning


def add_to_plan(plan):
    """Give each site a page and metrics, at the host of its glance-api."""
    ports = planning.free_ports()
    for site in plan['sites'].values():
        host = urlsplit(site['endpoint']).hostname
        site['status_page'] = f'http://{host}:{next(ports)}/'
        site['metrics'] = f'http://{host}:{next(ports)}/metrics'


def switch_on(folder, sites):
    """Add the options to the configurations of a plan's sites."""
    for name, site in sites.items():
        conf = folder / name / 'etc' / 'glance-api.conf'
        conf.write_text(
            conf.read_text().replace(
                '[glance_geo]\n',
                '[glance_geo]\n'
                f'status_listen = {urlsplit(site["status_page"]).netloc}\n'
                f'metrics_listen = {urlsplit(site["metrics"]).netloc}\n',
            )
        )
