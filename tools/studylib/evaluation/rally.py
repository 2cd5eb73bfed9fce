# SPDX-License-Identifier: Apache-2.0
"""Run Rally's Glance scenarios, except those that need Nova."""

import json
import os
import random
from pathlib import Path

from geolab import accounts, environments, processes

from studylib.evaluation.clouds import EDGE

SCENARIOS = (
    'create_and_list_image',
    'create_and_get_image',
    'create_and_update_image',
    'create_and_delete_image',
    'create_and_deactivate_image',
    'create_and_download_image',
    'import_and_delete_image',
    'list_images',
)
_IMAGE_BYTES = 1 << 20
_ITERATIONS = 5
# By default, Rally sleeps 2 s in each creation and 1 s between polls, which
# would dominate the measurement.
_CONF = """\
[database]
connection = sqlite:///{directory}/rally.db
[openstack]
glance_image_create_prepoll_delay = 0
glance_image_create_poll_interval = 0.05
glance_image_delete_poll_interval = 0.05
glance_image_import_poll_interval = 0.05
"""


def programs() -> Path:
    """Return the directory with the Rally and EnOSlib commands.

    Installs them on first use.
    """
    default = environments.TOP / '.venv-evaluation'
    return environments.installed(
        Path(os.environ.get('GLANCE_GEO_EVALUATION_ENV', default)).absolute(),
        environments.TOP / 'tools' / 'evaluation-requirements.txt',
    )


def _rally(directory, *arguments):
    return processes.check(
        [
            programs() / 'rally',
            '--config-file',
            directory / 'rally.conf',
            *arguments,
        ],
        {
            'HOME': str(directory),
            'PATH': os.defpath,
            'PYTHONWARNINGS': 'ignore',
        },
    )


def _set_up(directory, site):
    directory.mkdir(parents=True)
    (directory / 'rally.conf').write_text(_CONF.format(directory=directory))
    (directory / 'image').write_bytes(random.Random(0).randbytes(_IMAGE_BYTES))
    user = {
        'username': 'alice',
        'password': accounts.PASSWORD,
        'project_name': accounts.USERS['alice'].project,
        'user_domain_name': 'Default',
        'project_domain_name': 'Default',
    }
    cloud = {
        'auth_url': site['keystone']['public'],
        'region_name': EDGE,
        'users': [user],
    }
    spec = directory / 'cloud.json'
    spec.write_text(json.dumps({'existing@openstack': cloud}))
    _rally(directory, 'db', 'create')
    _rally(directory, 'env', 'create', '--name', 'lab', '--spec', spec)


def _task(image, times):
    raw = {
        'container_format': 'bare',
        'disk_format': 'raw',
        'image_location': str(image),
    }
    # Without a new value, Rally's update sends no change.
    others = {
        'list_images': {},
        'create_and_update_image': {**raw, 'update_min_ram': 1},
    }
    return {
        'version': 2,
        'title': 'Glance over a WAN',
        'subtasks': [
            {
                'title': name,
                'scenario': {f'GlanceImages.{name}': others.get(name, raw)},
                'runner': {'serial': {'times': times}},
                # Failures are counted, and must not stop the run.
                'sla': {'failure_rate': {'max': 100}},
            }
            for name in SCENARIOS
        ],
    }


def figures(report: dict) -> dict:
    """Return a cell's figures from Rally's report in JSON."""
    times, failures = {}, []
    for subtask in report['tasks'][0]['subtasks']:
        name, iterations = subtask['title'], subtask['workloads'][0]['data']
        good = [
            iteration['duration']
            for iteration in iterations
            if not iteration['error']
        ]
        if good:
            times[name] = [round(1000 * seconds, 1) for seconds in good]
        failures += [
            f'{name}: {iteration["error"][0]}'
            for iteration in iterations
            if iteration['error']
        ]
        if not iterations:
            failures.append(f'{name}: did not run')
    return {
        'ms': times,
        'failures': failures,
        'rally': report['info']['rally_version'],
    }


def rally(cloud, cell, wan):
    """The scenario; see ``scenarios``."""
    directory = cloud.directory / 'rally'
    if not directory.exists():
        _set_up(directory, cloud.sites[EDGE])
    # Iterations hardly vary when link delay dominates their duration.
    times = 1 if cell.waiting > 0.3 else _ITERATIONS
    task, report = directory / 'task.json', directory / 'report.json'
    task.write_text(json.dumps(_task(directory / 'image', times)))
    with wan():
        _rally(directory, 'task', 'start', task)
    _rally(directory, 'task', 'report', '--json', '--out', report)
    return figures(json.loads(report.read_text()))
