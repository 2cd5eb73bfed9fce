# SPDX-License-Identifier: Apache-2.0
"""What the WAN benchmark tries beside its grid of links, each in a lab of its
own: a crowd, a boot's ranges, cuts, a series of images, and an enormous one.

Each returns its results as JSON has them, and raises LabError if it fails.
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
_LOOK_SECONDS = 0.1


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
    """Let sites read an image; return what it took until all had it."""
    before = sent(lab, 'origin')
    with measured(lab) as run:
        for site in sites:
            site.begin('read', *image)
        meanwhile()
        for site in sites:
            site.answer()
    return {**_figures(run), 'origin_sent': sent(lab, 'origin') - before}


def _got(lab: Lab, site: Site) -> int:
    """Return the bytes that have come to a site."""
    return sum(
        way['bytes']
        for ends in lab.traffic().values()
        if site.name in ends
        for sender, way in ends.items()
        if sender != site.name
    )


def _until_got(lab: Lab, site: Site, size: float) -> None:
    """Return when so many bytes have come to a site that reads."""
    while _got(lab, site) < size:
        if site.answered(_LOOK_SECONDS):
            site.answer()
            raise LabError(f'{site.name} had all before its fault was due')


def crowd(work: Path, path: Path, seed: int, count: int) -> dict[str, Any]:
    """Let one site read an image; then all at once; then all, of which one is
    killed when it has half.

    :param count: of sites, the origin too
    """
    names = ['origin', *(f'site{number}' for number in range(1, count))]
    found: dict[str, Any] = {'sites': count, 'link': _NARROW}
    with connected(work / 'crowd', names, _NARROW) as (lab, sites):
        first, second, third = (
            publish(sites, path, f'{seed}/{number}') for number in range(3)
        )
        *others, victim = readers = sites[1:]
        found['alone'] = _read(lab, readers[:1], first)
        found['crowd'] = _read(lab, readers, second)

        def kill() -> None:
            half = _got(lab, victim) + found['alone']['origin_sent'] / 2
            victim.begin('read', *third)
            _until_got(lab, victim, half)
            lab.kill(victim.name, 'agent')
            victim.close()

        if others:
            found['killed'] = _read(lab, others, third, kill)
    return found


def ranges(work: Path, path: Path, seed: int) -> dict[str, Any]:
    """Read ranges all over an image, as a guest does that boots."""
    chance, size = random.Random(seed), path.stat().st_size
    mean = min(_RANGES_BYTES, size // 4) // _RANGES
    lengths = [chance.randrange(1, 2 * mean) for _ in range(_RANGES)]
    with connected(work / 'ranges', _ENDS, _USUAL) as (lab, sites):
        image = publish(sites, path, f'{seed}')
        asked = [(chance.randrange(size - n), n) for n in lengths]
        with measured(lab) as run:
            for place in asked:
                sites[1].ask('read', *image, *place)
        # By the origin: at the reader, what came needlessly would count too.
        stored = sites[0].ask('stored_under', *image, asked)
    return {**_figures(run), 'asked': sum(lengths), 'stored': stored}


def cuts(work: Path, path: Path, seed: int) -> dict[str, Any]:
    """Read an image; and again while its link is cut ten times."""
    with connected(work / 'cuts', _ENDS, _NARROW) as (lab, sites):
        first, second = (publish(sites, path, f'{seed}/{n}') for n in (1, 2))
        reader = sites[1]
        whole = _read(lab, [reader], first)
        before, step = _got(lab, reader), whole['origin_sent'] / (_CUTS + 2)

        def cut() -> None:
            for number in range(1, _CUTS + 1):
                _until_got(lab, reader, before + number * step)
                lab.cut(*_ENDS)
                time.sleep(_CUT_SECONDS)
                lab.heal(*_ENDS)

        return {'whole': whole, 'cut': _read(lab, [reader], second, cut)}


def series(work: Path, paths: Sequence[Path], seed: int) -> dict[str, Any]:
    """Read images one after the other, at a site that keeps them."""
    found = {}
    with connected(work / 'series', _ENDS, _USUAL) as (lab, sites):
        for path in paths:
            image = publish(sites, path, f'{seed}')
            found[path.stem] = {
                **_read(lab, sites[1:], image),
                'not_zero': not_zero(path),
            }
            sites[1].ask('wait_whole', *image)
    return found


def memory(work: Path, size: int) -> dict[str, Any]:
    """Read an image of so many random bytes; see what the agents take more
    than when they were idle."""
    if shutil.disk_usage(work).free < 2.5 * size:
        raise LabError(
            f'{work} has no room for {size / 1e9:g} GB at two sites: set '
            f'TMPDIR, or --gigabytes'
        )
    with connected(work / 'memory', _ENDS, _WIDE) as (lab, sites):
        agents = {
            role.partition('/')[0]: pid
            for pid, role in processes.running(lab.folder).items()
            if role.endswith('/agent')
        }
        idle = {
            name: processes.memory(pid, 'VmRSS')
            for name, pid in agents.items()
        }
        for pid in agents.values():
            processes.forget_peak_memory(pid)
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
