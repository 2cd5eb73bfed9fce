# SPDX-License-Identifier: Apache-2.0
"""The ``tools/tempest`` command: tempest's image tests at each site."""

import argparse
import random
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from geolab import (
    accounts,
    environments,
    isolation,
    keystone,
    layout,
    planning,
    processes,
)
from geolab.lab import Lab
from geolab.processes import LabError

_ROOT = Path(__file__).resolve().parents[2]
_REQUIREMENTS = _ROOT / 'tools' / 'tempest-requirements.txt'
_IMAGE_BYTES = 4 << 20
_CONF = """\
[DEFAULT]
log_file = {directory}/tempest.log
[oslo_concurrency]
lock_path = {directory}/locks
[auth]
admin_username = admin
admin_password = {password}
admin_project_name = admin
admin_domain_name = Default
create_isolated_networks = false
[identity]
uri_v3 = {keystone}
region = {site}
[image]
region = {site}
http_image = http://127.0.0.1:{web_port}/image.raw
http_qcow2_image = http://127.0.0.1:{web_port}/image.raw
build_timeout = 120
[image-feature-enabled]
image_format_enforcement = false
manage_locations = true
http_store_enabled = true
[enforce_scope]
glance = true
[service_available]
glance = true
cinder = false
neutron = false
nova = false
swift = false
"""


def _parser():
    parser = argparse.ArgumentParser(
        prog='tools/tempest',
        description="Start a lab with one Keystone per site, run Tempest's "
        'image tests at each site in turn, and stop the lab. Exits with '
        'status 1 unless the tests pass at every site.',
    )
    parser.add_argument(
        '--sites',
        default='paris,rennes,nantes',
        help='comma-separated site names (default: %(default)s)',
    )
    parser.add_argument(
        '--at',
        metavar='SITE',
        help='run the tests only at this one of the sites',
    )
    parser.add_argument(
        '--regex',
        default=r'^tempest\.api\.image',
        help='regular expression that selects the tests (default: '
        "%(default)s); ^glance_tempest_plugin selects Glance's policy tests",
    )
    parser.add_argument(
        '--env',
        type=Path,
        default=_ROOT / '.venv-tempest',
        metavar='DIR',
        help="tempest's virtual environment, created if it is missing "
        '(default: %(default)s)',
    )
    parser.add_argument(
        '--dir',
        help='directory for the lab and the logs (default: a new temporary '
        'directory)',
    )
    return parser


def _start(lab, sites):
    lab.up(
        sites,
        # Tempest waits for an image's stores to be in alphabetical order, and
        # Glance fills them in the order of enabled_backends.
        stores=layout.Stores(('file', 'geo', 'web'), default='geo'),
        keystone=keystone.PER_SITE,
        extra=[
            # No test covers limits, and querying them dominates the run time.
            'use_keystone_limits = false',
            'show_multiple_locations = true',
            'enabled_import_methods = '
            '[glance-direct,web-download,copy-image,glance-download]',
            '[import_filtering_opts]',
            'allowed_hosts = [127.0.0.1]',
            'allowed_ports = []',
            # The listing tests upload random bytes under every disk format.
            '[image_format]',
            'require_image_format_match = false',
        ],
    )


def _serve_an_image(lab, port):
    """Serve the image that the web-download and location tests fetch."""
    directory = lab.directory / 'web'
    directory.mkdir(exist_ok=True)
    data = random.Random(0).randbytes(_IMAGE_BYTES)
    (directory / 'image.raw').write_bytes(data)
    server = [sys.executable, '-m', 'http.server', '-b', '127.0.0.1']
    processes.start(
        lab.directory,
        'web',
        [*server, '-d', str(directory), str(port)],
        lab.directory / 'run' / 'web.log',
    )


def _load_definitions(lab, site):
    """Load Glance's metadata definitions, which two tests expect.

    The other sites get them by replication.
    """
    path = layout.shipped_paste().with_name('metadefs')
    load = ['glance-geo', 'metadefs', 'load', '--path', str(path)]
    result = processes.run(*lab.command(site, load))
    if result.returncode:
        raise LabError(f'metadefs load: {result.stderr.strip()}')


def _passes(lab, site, program, regex, web_port):
    """Run the tests at a site and print totals; return whether they passed."""
    directory = lab.directory / site / 'tempest'
    directory.mkdir(exist_ok=True)
    config, results = directory / 'tempest.conf', directory / 'results.txt'
    config.write_text(
        _CONF.format(
            directory=directory,
            site=site,
            password=accounts.PASSWORD,
            keystone=lab.sites[site][keystone.ROLE]['public'],
            web_port=web_port,
        )
    )
    print(f'{site}: running; results go to {results}', flush=True)
    with open(results, 'w') as output:
        result = subprocess.run(
            [program, 'run', '--serial', '--config-file', config, '-r', regex],
            cwd=directory,
            env={
                **isolation.environment(),
                'PYTHON': str(program.with_name('python')),
                'PYTHONUNBUFFERED': '1',
            },
            stdout=output,
            stderr=output,
        )
    totals = dict(
        re.findall(r' - (Passed|Skipped|Failed): (\d+)', results.read_text())
    )
    summary = ', '.join(
        f'{n} {outcome.lower()}' for outcome, n in totals.items()
    )
    print(f'{site}: {summary or "no test ran"}', flush=True)
    return not result.returncode and int(totals.get('Passed', 0)) > 0


def _run(arguments):
    if arguments.at and arguments.at not in arguments.sites.split(','):
        raise LabError(f'--at {arguments.at}: use a name from --sites')
    program = (
        environments.installed(arguments.env.absolute(), _REQUIREMENTS)
        / 'tempest'
    )
    lab = Lab(arguments.dir or tempfile.mkdtemp(prefix='geo-tempest-'))
    sites, web_port = arguments.sites.split(','), next(planning.free_ports())
    _start(lab, sites)
    try:
        _serve_an_image(lab, web_port)
        _load_definitions(lab, sites[0])
        failed = [
            site
            for site in ([arguments.at] if arguments.at else sites)
            if not _passes(lab, site, program, arguments.regex, web_port)
        ]
    finally:
        lab.down()
    return 1 if failed else 0


def main():
    try:
        return _run(_parser().parse_args())
    except (LabError, subprocess.CalledProcessError) as error:
        print(f'tempest: {error}', file=sys.stderr)
        return 1
