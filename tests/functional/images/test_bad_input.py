# SPDX-License-Identifier: Apache-2.0
"""Bad input and failures produce one clear error and no partial writes."""

import os
import random
import signal
import socket
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from glance_geo.core.records.resolution import COMPUTED
from tests.support.sites.labs import TOOLS, Client, command, wait

pytestmark = pytest.mark.real_servers


def data_of(size, seed):
    return random.Random(seed).randbytes(size)


def test_unreachable_image_data_returns_503_with_the_reason(lab, sites):
    """One site has no link to the source, and the other has no agent."""
    paris, *readers = sites
    image = paris.create(data=data_of(300_000, 13))
    for reader in readers:
        reader.wait_active(image)
    lab.isolate('paris')
    lab.kill('nantes', 'agent')
    # Each read waits for read_stall_timeout.
    with ThreadPoolExecutor() as pool:
        no_link, no_agent = pool.map(lambda user: user.read(image), readers)
    assert no_link.status_code == no_agent.status_code == 503
    assert image in no_link.text and 'paris' in no_link.text
    assert 'agent' in no_agent.text
    lab.heal()
    wait(lambda: readers[0].read(image).status_code == 200)


def test_p3_local_replicas_are_served_while_the_agent_is_down(lab, sites):
    paris, rennes, _ = sites
    data = data_of(300_000, 14)
    image = paris.create(data=data)
    rennes.wait_active(image)
    assert rennes.read(image).content == data
    lab.kill('rennes', 'agent')
    assert rennes.read(image).content == data
    created = rennes.create(data=b'without an agent')
    assert rennes.read(created).content == b'without an agent'


def test_reserved_property_names_cannot_be_set(paris):
    image = paris.create()

    def add(name):
        return paris.patch(
            image, {'op': 'add', 'path': f'/{name}', 'value': 'x'}
        )

    for name in ('geo_polcy', 'geo_', 'geo_policy ', 'geo_x'):
        paris.create(status=400, **{name: 'x'})
        assert add(name).status_code == 400, name
    for name in COMPUTED:
        add(name)
        assert paris.show(image).get(name) != 'x'
        assert paris.show(paris.create(**{name: 'x'})).get(name) != 'x'


def test_an_oversized_property_returns_413_with_the_limit(paris):
    change = {'op': 'add', 'path': '/p', 'value': 'x' * (17 << 20)}
    refused = paris.patch(paris.create(), change)
    assert refused.status_code == 413 and 'at most 65536' in refused.text


def test_upload_at_another_site_requires_the_home_site(lab, sites):
    paris, rennes, _ = sites
    image = paris.create()
    wait(lambda: rennes.show(image))
    lab.isolate('paris')
    answer = rennes.upload(image, b'bytes')
    assert answer.status_code == 409 and 'paris' in answer.text
    assert rennes.show(image)['status'] == 'queued'
    lab.heal()
    wait(lambda: rennes.upload(image, b'bytes').status_code == 204)
    paris.wait_active(image)
    assert paris.read(image).content == b'bytes'


def test_a_body_shorter_than_announced_leaves_a_queued_image(sites):
    paris = sites[0]
    image = paris.create()
    answer = paris.upload(
        image, b'x' * 1000, **{'x-openstack-image-size': '2000'}
    )
    assert answer.status_code == 400, answer.text
    assert '2000' in answer.text
    assert paris.show(image)['status'] == 'queued'
    assert paris.upload(image, b'x' * 1000).status_code == 204


def test_a_client_disconnect_leaves_no_partial_image(lab, sites):
    paris = sites[0]
    image = paris.create()
    host, port = paris.lab.sites['paris']['endpoint'][7:].split(':')
    with socket.create_connection((host, int(port))) as raw:
        raw.sendall(
            (
                f'PUT /v2/images/{image}/file HTTP/1.1\r\n'
                f'Host: x\r\nX-Auth-Token: alice:demo:member\r\n'
                f'Content-Type: application/octet-stream\r\n'
                f'Content-Length: 50000000\r\n\r\n'
            ).encode()
        )
        raw.sendall(bytes(range(256)) * 4000)
        wait(lambda: paris.show(image)['status'] == 'saving')
    wait(lambda: paris.show(image)['status'] == 'queued')
    assert paris.upload(image, b'whole').status_code == 204
    assert paris.read(image).content == b'whole'


def test_p7_a_location_of_another_image_is_refused(lab, sites):
    paris = sites[0]
    image = paris.create(data=b'private bytes', visibility='private')
    admin = Client(lab, 'paris', 'root:demo:admin')
    location = admin.show(image)['locations'][0]['url']
    mallory = Client(lab, 'paris', 'mallory:evil:admin')
    claimed = mallory.create()
    for url in (
        location,
        location[:-4] + '0000',
        location.replace(image, claimed),
        'geo://geo/../../etc/passwd',
        'file:///etc/passwd',
    ):
        answer = mallory.patch(
            claimed,
            {
                'op': 'add',
                'path': '/locations/-',
                'value': {'url': url, 'metadata': {}},
            },
        )
        assert answer.status_code == 400, (
            url,
            answer.status_code,
            answer.text,
        )
    assert mallory.show(claimed)['status'] == 'queued'
    assert paris.read(image).content == b'private bytes'


def test_lab_down_stops_all_processes_after_a_crash(tmp_path):
    directory = tmp_path / 'crash'
    process = subprocess.Popen(
        [
            sys.executable,
            str(TOOLS / 'lab'),
            'up',
            '--dir',
            str(directory),
            '--sites',
            'a,b',
        ],
        stdout=subprocess.DEVNULL,
    )
    from geolab import processes

    wait(lambda: len(processes.running(directory)) >= 3)
    process.send_signal(signal.SIGKILL)
    process.wait()
    assert processes.running(directory)
    subprocess.run(
        [sys.executable, str(TOOLS / 'lab'), 'down', '--dir', str(directory)],
        check=True,
    )
    assert not processes.running(directory)


@pytest.mark.parametrize(
    'arguments, expected_text',
    [
        (('up', '--metadata', 'nosuch'), 'nosuch'),
        (('status',), 'no lab in'),
        (('up', '--sites', 'a,a'), 'must be unique'),
        (('up', '--wan', 'speed=3'), 'speed'),
    ],
)
def test_lab_errors_are_one_line(tmp_path, arguments, expected_text):
    result = subprocess.run(
        [
            sys.executable,
            str(TOOLS / 'lab'),
            arguments[0],
            '--dir',
            str(tmp_path / 'none'),
            *arguments[1:],
        ],
        capture_output=True,
        text=True,
    )
    assert result.returncode == 1
    assert (
        expected_text in result.stderr and len(result.stderr.splitlines()) == 1
    )


def test_glance_geo_errors_are_one_line(lab):
    for arguments in (
        ('image', 'show', str(uuid.uuid4())),
        ('metadefs', 'load', '--path', '/nonexistent'),
    ):
        result = command(lab, 'paris', 'glance-geo', *arguments, check=False)
        assert result.returncode == 1 and len(result.stderr.splitlines()) == 1
    result = subprocess.run(
        [str(Path(sys.executable).parent / 'glance-geo'), 'status'],
        capture_output=True,
        text=True,
        env={**os.environ, 'OS_GLANCE_CONFIG_DIR': '/nonexistent'},
    )
    assert result.returncode == 1 and len(result.stderr.splitlines()) == 1
