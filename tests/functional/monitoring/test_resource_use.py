# SPDX-License-Identifier: Apache-2.0
"""The memory, threads and open files of real agents and glance-api processes.

Run the tests with ``-s`` to see the measurements.
"""

import contextlib
import dataclasses
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from geolab import processes

from tests.support.harness.polling import poll
from tests.support.sites.labs import (
    Client,
    collect,
    empty_trash,
    figures,
    serve,
    wait,
)

pytestmark = [pytest.mark.real_servers, pytest.mark.long]

MIB = 1024 * 1024
SITES = ('paris', 'rennes')
IMAGES_PER_CYCLE = 8
IMAGE_BYTES = 8 * MIB
CLIENTS = 4
# Connection pools, thread pools and SQLite's page caches fill in these cycles.
WARM_UP_CYCLES = 4
MEASURED_CYCLES = 4
# Longer than an idle thread lives, and than the interval of heap trimming.
IDLE_SECONDS = 25
# The memory that an idle agent may have gained since its start.
AGENT_CACHE_MIB = 50

SWARM_SITES = tuple(f'site{number}' for number in range(10))
SWARM_IMAGE_BYTES = 16 * MIB
# The bounds in ARCHITECTURE.rst: idle, and for one image at ten sites.
MAX_IDLE_AGENT_THREADS = 15
MAX_SWARM_THREADS = 49


@dataclasses.dataclass(frozen=True)
class Usage:
    """The resources of a service, summed over its processes."""

    resident_mib: int
    threads: int
    open_files: int


# The allowed growth in all measured cycles together. These use 32 images with
# 256 MiB, so a leak of one thread, file or MiB for each image exceeds it.
GROWTH = Usage(resident_mib=30, threads=8, open_files=16)
# Glance's format inspectors leave 1 MiB in reference cycles after each upload,
# which Python frees only in its next full garbage collection.
INSPECTOR_GARBAGE_MIB = MEASURED_CYCLES * IMAGES_PER_CYCLE


def measure(lab):
    """Return the ``Usage`` of each service, by ``site/role``."""
    samples = {}
    for pid, service in processes.running(lab.directory).items():
        # An agent's encoder can exit at any time.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            sample = (
                processes.memory(pid, 'VmRSS') // MIB,
                len(os.listdir(f'/proc/{pid}/task')),
                len(os.listdir(f'/proc/{pid}/fd')),
            )
            samples.setdefault(service, []).append(sample)
    return {
        service: Usage(*map(sum, zip(*group, strict=True)))
        for service, group in sorted(samples.items())
        if service.endswith(('/agent', '/glance-api'))
    }


@pytest.fixture
def lab(tmp_path):
    """One glance-api process at each site serves every cycle."""
    yield from serve(tmp_path / 'lab', SITES, workers=1)


def run_cycle(lab, cycle):
    """Upload new images, read or replicate them at the other site, and delete
    them.
    """
    home, remote = (Client(lab, site) for site in SITES)

    def use_image(number):
        data = random.Random(f'{cycle} {number}').randbytes(IMAGE_BYTES)
        policy = 'everywhere' if number % 2 else 'on-demand'
        image = home.create(data=data, geo_policy=policy)
        remote.wait_active(image)
        if policy == 'on-demand':
            assert remote.read(image).content == data
        return image

    def is_empty(site):
        collect(lab, site)
        return not figures(lab, site).chunks

    with ThreadPoolExecutor(CLIENTS) as clients:
        images = list(clients.map(use_image, range(IMAGES_PER_CYCLE)))
    wait(
        lambda: (
            figures(lab, remote.site).unique_bytes
            >= IMAGES_PER_CYCLE * IMAGE_BYTES
        ),
        120,
        'the images were not replicated',
    )
    for image in images:
        assert home.delete(image).status_code == 204
    empty_trash(lab, home.site)
    wait(lambda: not remote.listed())
    for site in SITES:
        wait(lambda site=site: is_empty(site), 120, f'{site} still has chunks')


def excess(usage, limits):
    """Return a description of each figure that is above its limit."""
    return [
        f'{service}: {name} is {value}, above {limit}'
        for service in usage
        for name, value in dataclasses.asdict(usage[service]).items()
        if value > (limit := getattr(limits[service], name))
    ]


def plateau_limits(at_start, warmed_up):
    """Return the highest ``Usage`` of each service that is not a leak."""
    limits = {}
    for service, usage in warmed_up.items():
        resident_mib = usage.resident_mib + GROWTH.resident_mib
        threads = usage.threads + GROWTH.threads
        if service.endswith('/agent'):
            resident_mib = min(
                resident_mib, at_start[service].resident_mib + AGENT_CACHE_MIB
            )
            threads = MAX_IDLE_AGENT_THREADS
        else:
            resident_mib += INSPECTOR_GARBAGE_MIB
        limits[service] = Usage(
            resident_mib, threads, usage.open_files + GROWTH.open_files
        )
    return limits


def test_resource_use_reaches_a_plateau(lab):
    at_start = measure(lab)
    print('at the start:', at_start)
    for cycle in range(WARM_UP_CYCLES):
        run_cycle(lab, cycle)
    time.sleep(IDLE_SECONDS)
    warmed_up = measure(lab)
    print('after the warm-up:', warmed_up)
    limits = plateau_limits(at_start, warmed_up)

    def is_within_limits():
        usage.update(measure(lab))
        return not excess(usage, limits)

    usage = {}
    for cycle in range(WARM_UP_CYCLES, WARM_UP_CYCLES + MEASURED_CYCLES):
        run_cycle(lab, cycle)
        poll(is_within_limits, 120, 1.0)
        print(f'after cycle {cycle + 1}:', usage)
        assert usage.keys() == at_start.keys()
        assert not excess(usage, limits)


@pytest.fixture
def swarm(tmp_path):
    yield from serve(tmp_path / 'lab', SWARM_SITES, apis=SWARM_SITES[:1])


def test_threads_stay_bounded_in_a_swarm_of_ten_sites(swarm, rng):
    agents = {site: swarm.main_pid(site, 'agent') for site in SWARM_SITES}
    peaks = dict.fromkeys(sorted(agents), 0)
    incomplete = list(SWARM_SITES)
    Client(swarm, SWARM_SITES[0]).create(
        data=rng.randbytes(SWARM_IMAGE_BYTES), geo_policy='everywhere'
    )

    def sample_until_replicated():
        for service, pid in agents.items():
            threads = len(os.listdir(f'/proc/{pid}/task'))
            peaks[service] = max(peaks[service], threads)
        if figures(swarm, incomplete[-1]).unique_bytes >= SWARM_IMAGE_BYTES:
            incomplete.pop()
        return not incomplete

    # An idle thread lives for 20 seconds, so the samples miss no peak.
    assert poll(sample_until_replicated, 600, 1.0), incomplete
    print('peak threads:', peaks)
    assert max(peaks.values()) <= MAX_SWARM_THREADS
