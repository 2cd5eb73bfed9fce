# SPDX-License-Identifier: Apache-2.0
"""Measure image transfers over shaped links, and run ``wantrials``.

The metrics are bytes, duration, time to first byte and goodput. Sites are
agents in a lab with ``--wan``. They run no glance-api, which adds no link
traffic, but use its image reader. Each measurement starts with images of which
the reading site has no chunks.
"""

import dataclasses
import functools
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from geolab.lab import Lab
from geolab.layout import GEO
from geolab.processes import LabError

from benchlib import Unavailable, storeinputs, wantrials
from benchlib.wanbaselines import RIVALS, Command, TransferBaseline
from benchlib.wanfigures import OURS, Row
from benchlib.wanimages import IMAGES, LONG, SERIES, Images
from benchlib.wanreadings import RATE, Reading, goodput
from benchlib.wansites import Site, new_lab

GOODPUT_AT = (100.0, 1.0)
"""Delay and loss of the link on which the goodput is measured."""
_ENDS = _ORIGIN, _READER = ('paris', 'rennes')
_ALGORITHMS = Path('/proc/sys/net/ipv4/tcp_available_congestion_control')

Progress = Callable[[str], None]
_data = functools.cache(storeinputs.not_zero)


@dataclasses.dataclass(frozen=True)
class Cell:
    """One link configuration and the images that are read over it.

    :ivar delay: one-way delay in ms
    :ivar loss: packet loss in per cent
    """

    delay: float
    loss: float
    images: tuple[str, ...] = IMAGES
    rivals: bool = False


@dataclasses.dataclass(frozen=True)
class Plan:
    """The measurements of one run.

    :ivar algorithms: TCP congestion control algorithms
    :ivar crowd: number of sites in the concurrent download trial, including
        the origin; 0 skips it
    :ivar limit: timeout of a download, in seconds
    :ivar rivals: baseline tools, run in the cells that enable them
    :ivar trials: names of functions in ``wantrials``, other than ``crowd``
    :ivar made: the output directory of ``tools/make-images``
    :ivar enormous: size in bytes of the image for the memory trial
    :ivar series: image names, in the order in which they are read
    """

    cells: tuple[Cell, ...]
    algorithms: tuple[str, ...] = ('cubic', 'bbr')
    crowd: int = 10
    limit: float = 60.0
    rivals: tuple[type[TransferBaseline], ...] = RIVALS
    trials: tuple[str, ...] = ()
    made: Path = Path()
    enormous: int = 0
    series: tuple[str, ...] = SERIES


def cells(
    delays: Sequence[float], losses: Sequence[float]
) -> tuple[Cell, ...]:
    """Return the cells of a full run: every delay with every loss rate."""
    return tuple(
        Cell(
            delay,
            loss,
            (*IMAGES, LONG) if (delay, loss) == GOODPUT_AT else IMAGES,
            (delay, loss) in ((min(delays, default=0), 0), GOODPUT_AT),
        )
        # Longest delay first: BBR adapts to a shorter RTT at once, but to a
        # longer one only after ten seconds.
        for delay in sorted(delays, reverse=True)
        for loss in sorted(losses)
    )


QUICK: tuple[Cell, ...] = (
    Cell(*GOODPUT_AT, (LONG,)),
    Cell(25.0, 0.0, rivals=True),
)
"""The cells of a quick run. IPFS is omitted because it starts slowly."""


class Pair:
    """An origin site and a reading site, whose link is reshaped per cell."""

    def __init__(self, lab: Lab, images: Images, limit: float, cc: str):
        self._lab, self._images, self._limit = lab, images, limit
        self._cc = cc

    def ours(self, cell: Cell, sites: list[Site], seed: str) -> Iterator[Row]:
        """Yield glance_geo's results for the images of a cell."""
        origin, reader = sites
        names = [
            origin.ask('put', self._images.path(what), seed)
            for what in cell.images
        ]
        # Warm up the connection pool before measuring.
        warm_up = origin.ask('put', Path(__file__), seed)
        for image, _ in (*names, warm_up):
            reader.ask('wait', image)
        reader.ask('first_read', *warm_up)
        aborted = False
        for what, name in zip(cell.images, names, strict=True):
            if aborted and what != LONG:
                continue  # it depends on an image that did not arrive
            reading = Reading(self._lab, _ORIGIN, self._limit)
            whole = reading.follow(
                functools.partial(reader.begin, 'read', *name), reader.answered
            )
            first = failure = None
            if whole:
                try:
                    first = round(reader.answer()[0], 3)
                except LabError as error:
                    whole, failure = False, str(error)
            else:
                reader.leave()
            aborted = aborted or not whole
            size = self._images.path(what).stat().st_size
            rate = goodput(
                reading.samples, size if whole and what == LONG else None
            )
            yield self._row(
                reading,
                *(cell, OURS, what, whole),
                failure=failure,
                first_byte=first,
                goodput=round(rate / RATE, 3),
            )

    def others(
        self, cell: Cell, kind: type[TransferBaseline]
    ) -> Iterator[Row]:
        """Yield a baseline tool's results for the same images."""
        rival = kind(self._lab, _ORIGIN, self._images.first.parent)
        for what in IMAGES:
            argv, environment = self._lab.command(
                _READER, rival.command(self._images.path(what))
            )
            log = self._lab.directory / 'run' / f'{kind.name}.log'
            download = Command(argv, environment, log)
            reading = Reading(self._lab, _ORIGIN, self._limit)
            whole = reading.follow(download.begin, download.ended)
            download.leave()
            yield self._row(reading, cell, kind.name, what, whole)
            if not whole:
                return

    def _row(
        self,
        reading: Reading,
        cell: Cell,
        system: str,
        what: str,
        whole: bool,
        **values: Any,
    ) -> Row:
        return reading.row(
            _data(self._images.path(what)),
            system=system,
            cc=self._cc,
            delay=cell.delay,
            loss=cell.loss,
            image=what,
            whole=whole,
            **values,
        )


def _measure(
    plan: Plan,
    images: Images,
    work: Path,
    seed: int,
    cc: str,
    progress: Progress,
) -> Iterator[Row]:
    """Yield the results under one congestion control."""
    rivals = [
        kind
        for kind in plan.rivals
        if kind.installed() and any(cell.rivals for cell in plan.cells)
    ]
    labs = GEO, *(kind.stores for kind in rivals)
    for stores in dict.fromkeys(labs):
        lab, sites = new_lab(work / f'{cc}-{stores.names[0]}'), []
        try:
            lab.up(_ENDS, wan=f'cc={cc}', stores=stores, apis=())
            if stores == GEO:
                sites = [Site(lab, name) for name in _ENDS]
            pair = Pair(lab, images, plan.limit, cc)
            for cell in plan.cells:
                shape = f'delay={cell.delay}ms,loss={cell.loss}%,rate=100mbit'
                lab.link(*_ENDS, [shape])
                progress(f'{cc}, {shape}')
                if sites:
                    where = f'{seed}/{cc}/{cell.delay}/{cell.loss}'
                    yield from pair.ours(cell, sites, where)
                for kind in rivals if cell.rivals else ():
                    if kind.stores == stores:
                        progress(f'{cc}, {shape}, {kind.name}')
                        yield from pair.others(cell, kind)
        finally:
            for site in sites:
                site.close()
            lab.down()


def _trials(
    plan: Plan, images: Images, work: Path, seed: int
) -> dict[str, Callable[[], dict[str, Any]]]:
    """Return {name: function} of the plan's trials."""
    first = images.first
    all_trials = {
        'ranges': lambda: wantrials.ranges(work, first, seed),
        'cuts': lambda: wantrials.cuts(work, first, seed),
        'series': lambda: wantrials.series(
            work, storeinputs.make(plan.made, plan.series), seed
        ),
        'memory': lambda: wantrials.memory(work, plan.enormous),
    }
    selected = {name: all_trials[name] for name in plan.trials}
    if plan.crowd:
        selected['crowd'] = lambda: wantrials.crowd(
            work, first, seed, plan.crowd
        )
    return selected


def run(
    plan: Plan, images: Images, work: Path, seed: int, progress: Progress
) -> dict[str, Any]:
    """Run the benchmark; return its results, including any failures.

    :raises Unavailable: every measurement failed
    """
    rows: list[Row] = []
    trial_results: dict[str, Any] = {}
    failures: list[str] = []
    not_installed = [kind.name for kind in plan.rivals if not kind.installed()]
    available = _ALGORITHMS.read_text().split()
    for cc in plan.algorithms if plan.cells else ():
        if cc not in available:  # needs modprobe tcp_NAME
            not_installed.append(cc)
            continue
        try:
            for row in _measure(plan, images, work, seed, cc, progress):
                rows.append(row)
        except LabError as error:
            failures.append(f'{cc}: {error}')
    for name, trial in _trials(plan, images, work, seed).items():
        progress(name)
        try:
            trial_results[name] = trial()
        except (LabError, Unavailable) as error:
            failures.append(f'{name}: {error}')
    if failures and not (rows or trial_results):
        raise Unavailable('; '.join(failures))
    return {
        'rows': rows,
        **trial_results,
        'failures': failures,
        'images': {
            what: {
                'size': images.path(what).stat().st_size,
                'not_zero': _data(images.path(what)),
            }
            for what in (*IMAGES, LONG)
        },
        'not_installed': not_installed,
        'limit': plan.limit,
        'cpus': os.cpu_count(),
    }
