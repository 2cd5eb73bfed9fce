# SPDX-License-Identifier: Apache-2.0
"""Additional WAN trials, each in its own lab.

They cover concurrent downloads, the range reads of a boot, link cuts, a series
of images, and a very large image. Each trial returns JSON-serializable
results, or raises LabError.
"""

import random
import shutil
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from geolab import processes
from geolab.lab import Lab
from geolab.measuring import Run, measured
from geolab.processes import LabError

from benchlib.storeinputs import not_zero
from benchlib.wanreadings import sent
from benchlib.wansites import Image, Site, connected, publish

_ENDS = 'origin', 'reader'
_NARROW = 'delay=25ms,rate=10mbit'
_USUAL = 'delay=25ms,rate=100mbit'
_WIDE = 'delay=1ms,rate=1gbit'
_RANGES, _RANGES_BYTES = 110, 64 << 20
_CUTS, _CUT_SECONDS = 10, 1.0
_POLL_SECONDS = 0.1


def _figures(run: Run) -> dict[str, Any]:
    return {
        'seconds': round(run.seconds, 3),
        'bytes': sum(run.bytes.values()),
        'cpu': round(run.cpu, 2),
        'void': run.void,
    }


def _read(
    lab: Lab,
    sites: Sequence[Site],
    image: Image,
    meanwhile: Callable[[], None] = lambda: None,
) -> dict[str, Any]:
    """Read an image at several sites; measure until all have finished."""
    before = sent(lab, 'origin')
    with measured(lab) as run:
        for site in sites:
            site.begin('read', *image)
        meanwhile()
        for site in sites:
            site.answer()
    return {**_figures(run), 'origin_sent': sent(lab, 'origin') - before}


def _received_bytes(lab: Lab, site: Site) -> int:
    """Return the bytes that a site has received."""
    return sum(
        direction['bytes']
        for ends in lab.traffic().values()
        if site.name in ends
        for sender, direction in ends.items()
        if sender != site.name
    )


def _wait_received(lab: Lab, site: Site, size: float) -> None:
    """Wait until a reading site has received ``size`` bytes."""
    while _received_bytes(lab, site) < size:
        if site.answered(_POLL_SECONDS):
            site.answer()
            raise LabError(
                f'{site.name} finished its download before the fault was '
                'injected'
            )


def crowd(work: Path, path: Path, seed: int, count: int) -> dict[str, Any]:
    """Measure one reader, all readers, and all readers with one killed
    halfway.

    :param count: number of sites, including the origin
    """
    names = ['origin', *(f'site{number}' for number in range(1, count))]
    results: dict[str, Any] = {'sites': count, 'link': _NARROW}
    with connected(work / 'crowd', names, _NARROW) as (lab, sites):
        first, second, third = (
            publish(sites, path, f'{seed}/{number}') for number in range(3)
        )
        *others, victim = readers = sites[1:]
        results['alone'] = _read(lab, readers[:1], first)
        results['crowd'] = _read(lab, readers, second)

        def kill() -> None:
            half = (
                _received_bytes(lab, victim)
                + results['alone']['origin_sent'] / 2
            )
            victim.begin('read', *third)
            _wait_received(lab, victim, half)
            lab.kill(victim.name, 'agent')
            victim.close()

        if others:
            results['killed'] = _read(lab, others, third, kill)
    return results


def ranges(work: Path, path: Path, seed: int) -> dict[str, Any]:
    """Read ranges scattered over an image, as a booting guest does."""
    rng, size = random.Random(seed), path.stat().st_size
    mean = min(_RANGES_BYTES, size // 4) // _RANGES
    lengths = [rng.randrange(1, 2 * mean) for _ in range(_RANGES)]
    with connected(work / 'ranges', _ENDS, _USUAL) as (lab, sites):
        image = publish(sites, path, f'{seed}')
        requested = [(rng.randrange(size - n), n) for n in lengths]
        with measured(lab) as run:
            for place in requested:
                sites[1].ask('read', *image, *place)
        # Ask the origin: the reader would also count chunks that it fetched
        # unnecessarily.
        stored = sites[0].ask('stored_under', *image, requested)
    return {**_figures(run), 'asked': sum(lengths), 'stored': stored}


def cuts(work: Path, path: Path, seed: int) -> dict[str, Any]:
    """Read an image normally, and again while the link is cut ten times."""
    with connected(work / 'cuts', _ENDS, _NARROW) as (lab, sites):
        first, second = (publish(sites, path, f'{seed}/{n}') for n in (1, 2))
        reader = sites[1]
        whole = _read(lab, [reader], first)
        before, step = (
            _received_bytes(lab, reader),
            whole['origin_sent'] / (_CUTS + 2),
        )

        def cut() -> None:
            for number in range(1, _CUTS + 1):
                _wait_received(lab, reader, before + number * step)
                lab.cut(*_ENDS)
                time.sleep(_CUT_SECONDS)
                lab.heal(*_ENDS)

        return {'whole': whole, 'cut': _read(lab, [reader], second, cut)}


def series(work: Path, paths: Sequence[Path], seed: int) -> dict[str, Any]:
    """Read a series of images at a site that keeps the earlier ones."""
    results = {}
    with connected(work / 'series', _ENDS, _USUAL) as (lab, sites):
        for path in paths:
            image = publish(sites, path, f'{seed}')
            results[path.stem] = {
                **_read(lab, sites[1:], image),
                'not_zero': not_zero(path),
            }
            sites[1].ask('wait_whole', *image)
    return results


def memory(work: Path, size: int) -> dict[str, Any]:
    """Read ``size`` random bytes; measure the agents' memory above idle."""
    if shutil.disk_usage(work).free < 2.5 * size:
        raise LabError(
            f'{work} lacks free space for {size / 1e9:g} GB at two sites: set '
            'TMPDIR, or reduce --gigabytes'
        )
    with connected(work / 'memory', _ENDS, _WIDE) as (lab, sites):
        agents = {
            role.partition('/')[0]: pid
            for pid, role in processes.running(lab.directory).items()
            if role.endswith('/agent')
        }
        idle = {
            name: processes.memory(pid, 'VmRSS')
            for name, pid in agents.items()
        }
        for pid in agents.values():
            processes.reset_peak_memory(pid)
        image = sites[0].ask('put_noise', size)
        sites[1].ask('wait', image[0])
        return {
            **_read(lab, sites[1:], image),
            'size': size,
            'above_idle': {
                name: processes.memory(pid, 'VmHWM') - idle[name]
                for name, pid in agents.items()
            },
        }
