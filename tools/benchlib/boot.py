# SPDX-License-Identifier: Apache-2.0
"""Measure the time to login with and without lazy boot (needs root).

An emulated guest is slow, so the reads of a recorded Debian boot are replayed,
one at a time, with 10 s of guest time spread evenly between them. Each trial
uses a new lab, with a round-trip time of 100 ms between its two sites.
"""

import contextlib
import hashlib
import itertools
import os
import statistics
import subprocess
import tempfile
import time
import zlib
from pathlib import Path

import requests
from geolab import measuring, processes
from geolab.compute import OFFERED, ComputeHost
from geolab.lab import Lab
from oslo_utils.imageutils import format_inspector

from benchlib import Unavailable, bootdisk
from glance_geo_boot import profile
from glance_geo_boot.glance import PROFILE, Glance, Image

# The mode that downloads the image before the boot.
DOWNLOAD = 'download first'
# The mode that boots lazily without a boot profile.
LAZY = 'no profile'
# The mode that boots lazily with a boot profile.
PROFILED = 'with profile'
_GUEST_SECONDS = 10.0
_TIMEOUT_SECONDS = 1800


def run(options, progress):
    """Run the benchmark; return its results.

    :raises Unavailable: this machine lacks a requirement, or a trial failed
    """
    if os.geteuid() != 0:
        raise Unavailable('the boot benchmark needs root')
    progress('recording a boot')
    file, reads = bootdisk.make(options.images.resolve())
    trials = []
    for _, rate, mode in itertools.product(
        range(options.runs), options.rates, (DOWNLOAD, LAZY, PROFILED)
    ):
        progress(f'{rate} Mbit/s, {mode}')
        trials.append(_trial(file, reads, rate, mode))
    if len({trial.pop('checksum') for trial in trials}) > 1:
        raise Unavailable('the guests did not all read the same data')
    return {
        'image_bytes': file.stat().st_size,
        'reads': len(reads),
        'summary': _summary(trials),
        'trials': trials,
    }


@contextlib.contextmanager
def _cold_host(rate):
    """Yield a new lab, and a compute host at its edge site."""
    with (
        tempfile.TemporaryDirectory(prefix='geo-bench-') as work,
        contextlib.ExitStack() as cleanup,
    ):
        lab = Lab(Path(work, 'lab'))
        lab.timers = ''
        cleanup.callback(lab.down)
        lab.up(('core', 'edge'), wan=f'delay=50ms,rate={rate}mbit')
        host = ComputeHost(Path(work, 'host'), lab.sites['edge']['endpoint'])
        cleanup.callback(host.stop)
        yield lab, host


def _publish(lab, file, reads):
    """Upload a marked image at the core site, with a profile of any reads."""
    url = f'{lab.sites["core"]["endpoint"]}/v2/images'
    with requests.Session() as session, open(file, 'rb') as data:
        session.trust_env = False
        session.headers['X-Auth-Token'] = 'root:demo:admin'
        fields = {'disk_format': 'qcow2', 'container_format': 'bare'}
        if reads:
            digest = hashlib.sha512(file.read_bytes()).hexdigest()
            image = Image('', 0, 'qcow2', 'sha512', digest)
            fields[PROFILE] = profile.make(image, file, reads).encode()
        url += '/' + session.post(url, json=fields | OFFERED).json()['id']
        headers = {'Content-Type': 'application/octet-stream'}
        session.put(f'{url}/file', data, headers=headers).raise_for_status()
        return Image.of(session.get(url).json())


def _trial(file, reads, rate, mode):
    with _cold_host(rate) as (lab, host):
        image = _publish(lab, file, reads if mode == PROFILED else ())
        # The service lists the marked images at its start.
        processes.wait_for(
            lambda: any(
                found['status'] == 'active'
                for found in Glance(host.settings.session).marked_images()
            ),
            'the image did not reach the edge site',
        )
        host.start()
        host.wait_offered(image.id)
        os.sync()
        with measuring.measured(lab) as whole:
            started = time.monotonic()
            if mode == DOWNLOAD:
                base = _download(host, image)
            elif not (base := host.ask_for_base(image.id)):
                raise Unavailable(f'no lazy base: {host.log.read_text()}')
            _inspect(base)
            ready = time.monotonic() - started
            checksum = _replay(base, reads)
            login = time.monotonic() - started
            processes.wait_for(
                lambda: not base.is_symlink(),
                'the base is not complete',
                _TIMEOUT_SECONDS,
                host.log,
            )
    return {
        'rate': rate,
        'mode': mode,
        'start': round(ready, 2),
        'login': round(login, 2),
        'complete': round(ready if mode == DOWNLOAD else whole.seconds, 2),
        'bytes': sum(whole.bytes.values()),
        'cpu': round(whole.cpu, 2),
        'checksum': checksum,
    }


def _download(host, image):
    """Download, verify and convert an image as Nova does; return the base."""
    part, base = host.directory / 'part', host.directory / 'converted'
    digest = hashlib.new(image.hash_algorithm)
    with open(part, 'wb') as file:
        for piece in Glance(host.settings.session).download(image):
            digest.update(piece)
            file.write(piece)
        os.fsync(file)
    if digest.hexdigest() != image.hash_value:
        raise Unavailable('the download does not match os_hash_value')
    _inspect(part)
    convert = 'qemu-img convert -t none -f qcow2 -O raw'
    subprocess.run([*convert.split(), part, base], check=True)
    return base


def _inspect(path):
    """Read the start of a file as Nova does before it uses the file."""
    format_inspector.detect_file_format(str(path))
    subprocess.run(['qemu-img', 'info', path], check=True, capture_output=True)


def _replay(base, reads):
    """Read as the guest did; return a checksum of the data."""
    checksum, sleep_debt = 0, 0.0
    with open(base, 'rb', 0) as disk:
        for offset, length in reads:
            data = os.pread(disk.fileno(), length, offset)
            paused_at = time.monotonic()
            checksum = zlib.crc32(data, checksum)
            # Each sleep is a little too long, so the next one is shortened.
            sleep_debt += _GUEST_SECONDS / len(reads)
            time.sleep(max(sleep_debt, 0))
            sleep_debt -= time.monotonic() - paused_at
    return checksum


def _summary(trials):
    """Return the medians of each kind of trial, and their ratios."""
    rows = {}
    for rate, mode in dict.fromkeys((t['rate'], t['mode']) for t in trials):
        same = [t for t in trials if (t['rate'], t['mode']) == (rate, mode)]
        rows[rate, mode] = row = {'rate': rate, 'mode': mode}
        for name in ('start', 'login', 'complete', 'bytes', 'cpu'):
            row[name] = statistics.median(trial[name] for trial in same)
        for name in ('login', 'bytes'):
            ratio = row[name] / rows[rate, DOWNLOAD][name]
            row[f'{name}_ratio'] = round(ratio, 3)
    return list(rows.values())


def table(results):
    """Return the results as text."""
    lines = [
        "Seconds from Nova's lock, and ratios to downloading first:",
        'Mbit/s                  start  login  ratio  complete     MB  ratio'
        '   CPU',
    ]
    return '\n'.join(
        lines
        + [
            '{rate:6}  {mode:14}{start:7.1f}{login:7.1f}{login_ratio:7.2f}'
            '{complete:10.1f}{0:7.1f}{bytes_ratio:7.3f}{cpu:6.0%}'.format(
                row['bytes'] / 1e6, **row
            )
            for row in results['summary']
        ]
    )
