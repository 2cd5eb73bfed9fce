# SPDX-License-Identifier: Apache-2.0
"""Images over shaped links: bytes, time, first byte and goodput; and
``wantrials``.

Sites are agents in a lab with ``--wan``, without glance-api, which adds
nothing to what crosses a link; the reader is the one that glance-api has. Each
measurement begins with images that the reading site has nothing of.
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
from benchlib.wanfigures import OURS, Row
from benchlib.wanimages import IMAGES, LONG, SERIES, Images
from benchlib.wanreadings import RATE, Reading, goodput
from benchlib.wanrivals import RIVALS, Command, Rival
from benchlib.wansites import Site, new_lab

GOODPUT_AT = (100.0, 1.0)
"""Delay and loss of the link on which the goodput is measured."""
_ENDS = _ORIGIN, _READER = ('paris', 'rennes')
_ALGORITHMS = Path('/proc/sys/net/ipv4/tcp_available_congestion_control')

Progress = Callable[[str], None]
_data = functools.cache(storeinputs.not_zero)


@dataclasses.dataclass(frozen=True)
class Cell:
    """A link, and what is read over it.

    :ivar delay: ms, each way
    :ivar loss: per cent
    """

    delay: float
    loss: float
    images: tuple[str, ...] = IMAGES
    rivals: bool = False


@dataclasses.dataclass(frozen=True)
class Plan:
    """What is measured.

    :ivar algorithms: congestion controls
    :ivar crowd: how many sites, the origin too; 0: none
    :ivar limit: seconds after which a reading is given up
    :ivar rivals: what else gets images, in the cells that say so
    :ivar trials: names of functions of ``wantrials``, beside the crowd
    :ivar made: the folder of ``tools/make-images``
    :ivar enormous: bytes of the image by which memory is measured
    :ivar series: names of images, in the order in which they are read
    """

    cells: tuple[Cell, ...]
    algorithms: tuple[str, ...] = ('cubic', 'bbr')
    crowd: int = 10
    limit: float = 60.0
    rivals: tuple[type[Rival], ...] = RIVALS
    trials: tuple[str, ...] = ()
    made: Path = Path()
    enormous: int = 0
    series: tuple[str, ...] = SERIES


def cells(
    delays: Sequence[float], losses: Sequence[float]
) -> tuple[Cell, ...]:
    """Return the cells of a whole run: every delay with every loss."""
    return tuple(
        Cell(
            delay,
            loss,
            (*IMAGES, LONG) if (delay, loss) == GOODPUT_AT else IMAGES,
            (delay, loss) in ((min(delays, default=0), 0), GOODPUT_AT),
        )
        # From far to near: BBR takes a shorter way for true at once, a longer
        # one after ten seconds.
        for delay in sorted(delays, reverse=True)
        for loss in sorted(losses)
    )


QUICK: tuple[Cell, ...] = (
    Cell(*GOODPUT_AT, (LONG,)),
    Cell(25.0, 0.0, rivals=True),
)
"""The cells of a quick run; a node of IPFS would take too long to start."""


class Pair:
    """An origin and a reader on a link that takes one shape after another."""

    def __init__(self, lab: Lab, images: Images, limit: float, cc: str):
        self._lab, self._images, self._limit = lab, images, limit
        self._cc = cc

    def ours(self, cell: Cell, sites: list[Site], seed: str) -> Iterator[Row]:
        """Yield what our sites take for a cell's images."""
        origin, reader = sites
        names = [
            origin.ask('put', self._images.path(what), seed)
            for what in cell.images
        ]
        # Connections are kept: what is measured finds them open.
        opening = origin.ask('put', Path(__file__), seed)
        for image, _ in (*names, opening):
            reader.ask('wait', image)
        reader.ask('first_read', *opening)
        given_up = False
        for what, name in zip(cell.images, names, strict=True):
            if given_up and what != LONG:
                continue  # it would build on what did not come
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
            given_up = given_up or not whole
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

    def others(self, cell: Cell, kind: type[Rival]) -> Iterator[Row]:
        """Yield what something else takes for the same images."""
        rival = kind(self._lab, _ORIGIN, self._images.first.parent)
        for what in IMAGES:
            argv, environment = self._lab.command(
                _READER, rival.command(self._images.path(what))
            )
            log = self._lab.folder / 'run' / f'{kind.name}.log'
            getting = Command(argv, environment, log)
            reading = Reading(self._lab, _ORIGIN, self._limit)
            whole = reading.follow(getting.begin, getting.ended)
            getting.leave()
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
    plan: Plan, images: Images, work: Path, seed: int, cc: str, tell: Progress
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
                tell(f'{cc}, {shape}')
                if sites:
                    where = f'{seed}/{cc}/{cell.delay}/{cell.loss}'
                    yield from pair.ours(cell, sites, where)
                for kind in rivals if cell.rivals else ():
                    if kind.stores == stores:
                        tell(f'{cc}, {shape}, {kind.name}')
                        yield from pair.others(cell, kind)
        finally:
            for site in sites:
                site.close()
            lab.down()


def _trials(
    plan: Plan, images: Images, work: Path, seed: int
) -> dict[str, Callable[[], dict[str, Any]]]:
    """Return what is tried beside the cells, by its name."""
    first = images.first
    every = {
        'ranges': lambda: wantrials.ranges(work, first, seed),
        'cuts': lambda: wantrials.cuts(work, first, seed),
        'series': lambda: wantrials.series(
            work, storeinputs.make(plan.made, plan.series), seed
        ),
        'memory': lambda: wantrials.memory(work, plan.enormous),
    }
    found = {name: every[name] for name in plan.trials}
    if plan.crowd:
        found['crowd'] = lambda: wantrials.crowd(work, first, seed, plan.crowd)
    return found


def run(
    plan: Plan, images: Images, work: Path, seed: int, tell: Progress
) -> dict[str, Any]:
    """Return the results; what fails is named in them.

    :raises Unavailable: nothing can be measured here
    """
    rows: list[Row] = []
    tried: dict[str, Any] = {}
    failures: list[str] = []
    without = [kind.name for kind in plan.rivals if not kind.installed()]
    known = _ALGORITHMS.read_text().split()
    for cc in plan.algorithms if plan.cells else ():
        if cc not in known:  # modprobe tcp_…, and it is
            without.append(cc)
            continue
        try:
            for row in _measure(plan, images, work, seed, cc, tell):
                rows.append(row)
        except LabError as error:
            failures.append(f'{cc}: {error}')
    for name, trial in _trials(plan, images, work, seed).items():
        tell(name)
        try:
            tried[name] = trial()
        except (LabError, Unavailable) as error:
            failures.append(f'{name}: {error}')
    if failures and not (rows or tried):
        raise Unavailable('; '.join(failures))
    return {
        'rows': rows,
        **tried,
        'failures': failures,
        'images': {
            what: {
                'size': images.path(what).stat().st_size,
                'not_zero': _data(images.path(what)),
            }
            for what in (*IMAGES, LONG)
        },
        'not_installed': without,
        'limit': plan.limit,
        'cpus': os.cpu_count(),
    }
