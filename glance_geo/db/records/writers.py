# SPDX-License-Identifier: Apache-2.0
"""How a site's writes get their dots: on engines that number puts, and on
engines that take every put and keep siblings."""

from __future__ import annotations

import dataclasses
import logging
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from glance_geo.core import errors, topology
from glance_geo.core.interfaces.backend import Entry, MetadataBackend, Trait
from glance_geo.core.records import codec
from glance_geo.core.records.record import Record, assign_counter, renumber
from glance_geo.db.records import index_terms
from glance_geo.db.records.fence import Fence
from glance_geo.db.records.identity import Identity
from glance_geo.db.records.incarnations import WriteName
from glance_geo.db.records.sibling_writer import SiblingWriter

LOG = logging.getLogger(__name__)

_ATTEMPTS = 20
_BATCH = 200


class NumberingWriter:
    """Writes of a site whose engine numbers them.

    All processes of the site write under one incarnation, which the engine
    keeps beside the name of the data's generation: after a restore or a
    failover the site writes under a new one, since its next numbers may be
    used.

    :param ended: called with an incarnation that gives way to another, and
        its last number
    :param mourned: called when the data turns out to be an older copy; says
        whether other sites may know what is missing
    """

    numbered = True

    def __init__(
        self,
        engine: MetadataBackend,
        site: str,
        ended: Callable[[str, int], None],
        fence: Fence,
        mourned: Callable[[], bool] = lambda: False,
    ):
        self._engine = engine
        self._site = site
        self._ended = ended
        self._fence = fence
        self._mourned = mourned
        self._key = f'local/{site}/identity'
        # Of the incarnations that are known to have been, the highest.
        self._order = 0
        #: whether the numbers that come next are known to be new
        self._sure = False
        self.refresh()
        if not fence.is_of_this_boot():
            try:
                self._begin_boot()
            except errors.BackendUnavailable as error:
                # What is here can be read with nothing writable.
                LOG.error(
                    'No write is taken before there is a new name for '
                    'its number: %s',
                    error,
                )
                return
        self._sure = True

    def _begin_boot(self) -> None:
        """Number under a new name: while the host was down its disk may have
        been put back, and nothing here would show it."""
        last = self._engine.last_number()
        if last:
            self.renew()
        self._fence.note(last)

    @property
    def incarnation(self) -> str:
        return self._identity.incarnation

    @property
    def identity(self) -> Identity:
        """What was known at the last ``refresh``."""
        return self._identity

    def refresh(self) -> None:
        """Learn, or make, the incarnation of the data's present generation."""
        for _ in range(_ATTEMPTS):
            # In this order: what is noted was visible before.
            noted = self._fence.number()
            generation = self._engine.generation()
            entry = self._engine.get(self._key)
            last = self._engine.last_number()
            kept = self._kept(entry)
            lost = noted > last
            if kept is not None and kept.generation == generation:
                if not lost:
                    # One assignment: other threads are building writes.
                    self._identity = kept
                    return
                # What other processes have built is refused from now on.
                self._engine.renew_generation()
                generation = self._engine.generation()
            behind = kept.behind if kept else ''
            if lost and self._mourned():
                behind = (
                    f'its last write here has number {last}, and '
                    f'{noted} was given out'
                )
            if self._put(kept, entry, generation, behind) and lost:
                LOG.warning(
                    'Site %s: the metadata is an older copy: its last '
                    'number is %d, and %d was given out',
                    self._site,
                    last,
                    noted,
                )
                # Nor may they go back once more unnoticed.
                self._engine.skip(noted)
        raise errors.BackendUnavailable(
            f'{self._key}: {_ATTEMPTS} writers got in between'
        )

    def _kept(self, entry: Entry | None) -> Identity | None:
        """Return what is noted; None, where nothing is or what is there
        can't be read: then the site takes a fresh name."""
        if entry is None:
            return None
        try:
            kept = Identity.decode(entry.values[0])
        except ValueError:
            return None
        fits = re.fullmatch(
            re.escape(self._site) + r'\.(\d+-)?[0-9a-f]{12}', kept.incarnation
        )
        return kept if fits else None

    def _put(
        self,
        kept: Identity | None,
        entry: Entry | None,
        generation: str,
        behind: str,
    ) -> bool:
        """Begin an incarnation; False if somebody else was faster."""
        if kept is not None:
            # Up to its last number, what was written under the old name
            # is here: other sites must hear of it in the vector.
            self._ended(kept.incarnation, self._engine.last_number())
        order = kept and topology.incarnation_order(kept.incarnation)
        self._order = max(self._order, order or 0)
        fresh = Identity(
            topology.next_incarnation(self._site, self._order),
            generation,
            behind,
        )
        try:
            self._engine.put(
                self._key,
                fresh.encode(),
                entry.token if entry else None,
                (),
                generation=generation,
            )
        except errors.StaleToken:
            return False
        return True

    def renew(self, behind: str = '', after: int = 0) -> None:
        """Number under a new name from now on.

        :param behind: why the site must take in what others have first
        :param after: an order of incarnations that was reached
        """
        self._order = max(self._order, after)
        if behind:
            self._change(
                lambda kept: dataclasses.replace(
                    kept, behind=behind, insists=False
                )
            )
        self._engine.renew_generation()
        self.refresh()

    def _change(self, change: Callable[[Identity], Identity]) -> None:
        for _ in range(_ATTEMPTS):
            self.refresh()
            entry = self._engine.get(self._key)
            kept = self._kept(entry)
            if entry is None or kept is None:
                continue
            changed = change(kept)
            if changed == kept:
                return
            try:
                self._engine.put(self._key, changed.encode(), entry.token, ())
            except errors.StaleToken:
                continue
            self._identity = changed
            return
        raise errors.BackendUnavailable(f'{self._key} is contended')

    def insist(self) -> None:
        """Write without what other sites have: an operator wants it."""
        self._change(
            lambda kept: dataclasses.replace(kept, insists=bool(kept.behind))
        )

    def mark_caught_up(self) -> None:
        """What other sites have is here."""
        self._change(
            lambda kept: dataclasses.replace(kept, behind='', insists=False)
        )

    @contextmanager
    def writing(self, key: str) -> Iterator[None]:
        yield

    def seen(self, key: str, record: Record | None) -> Record | None:
        return record

    def name(self) -> WriteName:
        """Return the name under which the next write is built."""
        identity = self._identity
        return WriteName(identity.incarnation, identity.generation)

    def check(self) -> None:
        """Make sure that the site may write.

        :raises SiteBehind: it must take in what other sites have first
        """
        if not self._sure:
            self._begin_boot()
            self._sure = True
        if self._identity.waits:
            self.refresh()  # another process may have seen to it
        if self._identity.waits:
            raise errors.SiteStale(
                f'site {self._site} has an older copy of its metadata '
                f'({self._identity.behind}): it takes in what other sites '
                f'have before it writes, and meanwhile what is here can be '
                f'read. With no other site in reach, "glance-geo site '
                f'resume" lets it write without'
            )

    def put(
        self, after: Record, entry: Entry | None, name: WriteName
    ) -> Record:
        """Store a record after one write.

        :param name: under which the write was built: in another generation of
            the data its number would belong to no vector
        :raises StaleToken: somebody else wrote, or it is another generation;
            read and build again
        """
        noted = self._fence.number()
        done = self._engine.put(
            after.key,
            codec.encode(after),
            entry.token if entry else None,
            index_terms.best_effort_terms(after),
            numbered=True,
            generation=name.generation,
        )
        if done.number > noted:
            self._fence.note(done.number)
        else:
            # Put back under a running process: this number was used. It is
            # written anew under the next name, as all since.
            self._again(name.incarnation, done.number - 1)
        return assign_counter(after, name.incarnation, done.number)

    def _again(self, incarnation: str, above: int) -> None:
        """Number anew what was numbered twice."""
        self.refresh()
        if self.incarnation == incarnation:
            self.renew()
        self.renumber(incarnation, above)

    def renumber(self, incarnation: str, above: int) -> None:
        """Write anew, under the present name, what has numbers of another
        one that were, or may have been, given out twice.

        Peers count those numbers as seen: without this they would not take
        what has them, and take what lacks them for a deletion.

        :param above: the last number that was given out once
        """
        start = b'%016x' % (above + 1)
        index = index_terms.SEEN + incarnation
        done = ''
        while True:
            page = self._engine.fetch(index, start, None, False, _BATCH)
            for _, key, entry in page:
                self._renumber_one(key, entry, incarnation, above)
            if len(page) < _BATCH or page[-1][1] == done:
                return
            start, done = page[-1][0], page[-1][1]

    def _renumber_one(
        self, key: str, entry: Entry | None, incarnation: str, above: int
    ) -> None:
        for _ in range(_ATTEMPTS):
            if entry is None:
                return
            try:
                record = codec.decode(entry.values[0], entry.stamp)
            except (errors.RecordCorrupt, errors.RecordTooNew) as error:
                LOG.error('%s is not numbered anew: %s', key, error)
                return
            try:
                while True:
                    name = self.name()
                    after = renumber(
                        record, incarnation, above, name.incarnation
                    )
                    if after is None:
                        return
                    record = self.put(after, entry, name)
                    entry = self._engine.get(key)
                    if entry is None:
                        return
            except errors.StaleToken:
                self.refresh()
                entry = self._engine.get(key)
        raise errors.BackendUnavailable(
            f'{key}: {_ATTEMPTS} writers got in between'
        )


Writer = NumberingWriter | SiblingWriter


def writer(
    engine: MetadataBackend,
    site: str,
    ended: Callable[[str, int], None],
    mourned: Callable[[], bool] = lambda: False,
    folder: str | None = None,
) -> Writer:
    """Return how writes to an engine get their dots.

    :param ended: called with an incarnation that gives way to another, and
        its last number
    :param mourned: says whether other sites may know what is missing
    :param folder: for what must not be put back with the data
    """
    if Trait.SIBLINGS in engine.traits:
        return SiblingWriter(engine, site)
    place = (
        None
        if engine.data_location is None
        else f'{site} {engine.data_location}'
    )
    beside = None if engine.file is None else f'{engine.file}-number'
    return NumberingWriter(
        engine, site, ended, Fence(place, beside, folder), mourned
    )
