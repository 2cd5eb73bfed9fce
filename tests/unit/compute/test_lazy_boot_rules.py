# SPDX-License-Identifier: Apache-2.0
"""Lazy boot: eligibility, Nova's lock, and the supervision of processes."""

import fcntl
import json
import os
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo_boot import eligibility, mounts, settings
from glance_geo_boot.glance import MARK, Image
from glance_geo_boot.lazy_base import LazyBase, base_name
from glance_geo_boot.metrics import Metrics
from glance_geo_boot.supervisor import Supervisor
from glance_geo_boot.trigger import Triggers
from tests.support.harness.polling import poll

IMAGE = {
    'id': str(uuid.UUID(int=1)),
    MARK: 'true',
    'status': 'active',
    'visibility': 'public',
    'protected': True,
    'disk_format': 'qcow2',
    'container_format': 'bare',
    'size': 1,
    'os_hash_algo': 'sha512',
    'os_hash_value': '00',
}


def load(directory, extra=''):
    conf = directory / 'boot.conf'
    conf.write_text(
        '[glance_geo_boot]\nauth_type=admin_token\nendpoint=x\ntoken=x\n'
        f'[DEFAULT]\ninstances_path={directory}\n{extra}'
    )
    return settings.load([str(conf)])


@pytest.mark.parametrize(
    'change',
    [
        {MARK: 'false'},
        {'status': 'deactivated'},
        {'visibility': 'community'},
        {'protected': False},
        {'img_signature': 'x'},
        {'cinder_encryption_key_id': 'x'},
        {'disk_format': 'vmdk'},
        {'container_format': 'compressed'},
        {'size': None},
        {'os_hash_value': None},
        {'os_hash_algo': 'shake_128'},
    ],
    ids=str,
)
def test_an_ineligible_image_is_refused(change):
    assert not eligibility.image_problem(IMAGE)
    assert eligibility.image_problem(IMAGE | change)


@pytest.mark.parametrize(
    ('extra', 'problem'),
    [
        ('[glance]\nverify_glance_signatures=true', 'signatures'),
        ('[libvirt]\nimages_type=rbd', 'images_type is rbd'),
        ('use_cow_images=false', 'images_type is flat'),
        ('[glance_geo_boot]\nstate_dir=/proc/x', 'not on the file system'),
        ('', 'missing programs: fusermount3, qemu-img'),
    ],
)
def test_an_ineligible_host_is_refused(tmp_path, monkeypatch, extra, problem):
    monkeypatch.setenv('PATH', '')
    assert problem in eligibility.host_problem(load(tmp_path, extra))


def test_shared_storage_is_refused(tmp_path, monkeypatch):
    host, seen = load(tmp_path), {'a': time.time(), 'b': time.time()}
    (tmp_path / 'compute_nodes').write_text(json.dumps(seen))
    assert 'several compute hosts' in eligibility.host_problem(host)
    monkeypatch.setattr(mounts, 'file_system', lambda path: (path, 'nfs4'))
    assert 'is on nfs4' in eligibility.host_problem(host)


def test_only_opening_the_lock_file_starts_a_setup(tmp_path):
    triggers, path = Triggers(tmp_path), tmp_path / f'nova-{base_name("a")}'
    with open(path, 'w'):  # Nova came first, and must not wait.
        triggers.arm('a')
        assert not triggers.armed
    triggers.arm('a')
    os.utime(path)
    assert not triggers.wait(0)
    path.read_bytes()
    assert triggers.wait(0) == {'a'}
    path.unlink()
    assert (triggers.wait(0), triggers.armed) == (set(), set())


@pytest.fixture
def lazy(tmp_path):
    lazy = LazyBase(load(tmp_path), IMAGE['id'])
    lazy.create(Image.of(IMAGE))
    return lazy


def test_probes_do_not_see_each_other_as_a_running_process(lazy):
    with open(lazy.lock_file('front'), 'w') as lock:
        with ThreadPoolExecutor(4) as pool:
            assert not any(pool.map(lazy.is_running, ['front'] * 2000))
        with subprocess.Popen(
            ['cat'],
            stdin=subprocess.PIPE,
            pass_fds=[lock.fileno()],
            preexec_fn=lambda: fcntl.lockf(lock, fcntl.LOCK_EX),
        ) as front:
            assert lazy.pid('front') == front.pid
    assert lazy.pid('front') is None


def test_a_failing_process_is_restarted_ever_more_rarely(
    lazy, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(sys, 'executable', 'false')
    host, now = load(tmp_path), [0]
    supervisor = Supervisor(host, Metrics(host), lambda: now[0])
    for now[0] in range(200):
        supervisor.start_loader(lazy)
        assert poll(lambda: not lazy.is_running('loader'), 120, 0.01)
    # After 1, 3, 7, 15, 31, 63, 123 and 183 seconds.
    assert caplog.text.count('Restarting the loader') == 8
