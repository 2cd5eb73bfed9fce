# SPDX-License-Identifier: Apache-2.0
"""The status pages and metrics of a lab's agents."""

from urllib.parse import urlsplit

from geolab import planning


def add_to_plan(plan):
    """Assign status page and metrics URLs on the host of each glance-api."""
    ports = planning.free_ports()
    for site in plan['sites'].values():
        host = urlsplit(site['endpoint']).hostname
        site['status_page'] = f'http://{host}:{next(ports)}/'
        site['metrics'] = f'http://{host}:{next(ports)}/metrics'


def enable(directory, sites):
    """Enable the status page and metrics in each site's configuration."""
    for name, site in sites.items():
        conf = directory / name / 'etc' / 'glance-api.conf'
        conf.write_text(
            conf.read_text().replace(
                '[glance_geo]\n',
                '[glance_geo]\n'
                f'status_listen = {urlsplit(site["status_page"]).netloc}\n'
                f'metrics_listen = {urlsplit(site["metrics"]).netloc}\n',
            )
        )
