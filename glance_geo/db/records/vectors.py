# SPDX-License-Identifier: Apache-2.0
"""Which writes are at a site, and at the others, as far as it knows.

A vector says, for each incarnation, up to which number all its writes are
there.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from glance_geo.core.interfaces.backend import Entry, MetadataBackend
from glance_geo.core.records import stability_rounds, validation, vectors
from glance_geo.core.records.record import Context, Record, covers, includes
from glance_geo.core.records.record import join as union
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.records.vectors import Vector
from glance_geo.db.records import index_terms, writers
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.local_state import wall_ms

CHANGED = 'changed'
"""Stands for all incarnations on an engine without numbers."""
ROUND = 'round'
"""The note of the round that goes on, and of the last one that all were in."""

# Nobody takes a vector of twice as many.
_ENTRIES_MAXIMUM = validation.INCARNATIONS_MAXIMUM // 2
_SETTLED = 'settled'
"""The note of the last numbers of incarnations that all sites have whole."""
_SETTLED_MAXIMUM = 4000


class RecordVectors(RecordEntries):
    """Knows which writes are where.

    :param fence_dir: for what must not be put back with the data
    """

    def __init__(
        self, engine: MetadataBackend, site: str, fence_dir: str | None = None
    ):
        super().__init__(engine, site)
        self._known_members: dict[str, tuple[Sequence[bytes], bool]] = {}
        self._writer = self._make_writer(fence_dir)

    def _make_writer(self, fence_dir: str | None) -> writers.Writer:
        return writers.writer(
            self.engine, self.site, self._ended, self._mourned, fence_dir
        )

    @property
    def incarnation(self) -> str:
        """The name under which writes are numbered here."""
        return self._writer.incarnation

    # -- here -------------------------------------------------------------
    def vector(self) -> Context:
        """Return, for each incarnation, up to where its writes are here.

        On an engine without numbers: where a follower may go on from.
        """
        if not self.numbered:
            return {CHANGED: wall_ms()}
        # Another process may have found that the data began another
        # generation: its numbers must not pass for those of the one before.
        self._writer.refresh()
        name = self.incarnation
        # The own number is read first: writes that come meanwhile are sent
        # again, which costs little; the other order would lose them.
        own = self.engine.last_number()
        # Whatever others say of it, what was given out is known here alone.
        return Vector({**self.local_state.get('vector'), name: own})

    def advance(self, seen: Mapping[str, int]) -> None:
        """Note that everything up to here has been absorbed."""

        def join(present: Context) -> Context:
            joined = vectors.join_vectors(present, seen)
            joined.pop(CHANGED, None)
            self._keep_settled(
                {
                    name: present[name]
                    for name in present.keys() - joined.keys() - {CHANGED}
                }
            )
            if len(joined) <= _ENTRIES_MAXIMUM:
                return joined
            sites = {key.removeprefix('site/') for key in self._site_entries()}
            return vectors.shorten(
                joined, _ENTRIES_MAXIMUM, sites | {self.site}
            )

        self.local_state.change('vector', join)

    def _keep_settled(self, gone: Context) -> None:
        """Remember what all sites had of incarnations that leave the vector:
        a site that was retired before may come back with more."""
        if gone:
            self.local_state.change(
                _SETTLED,
                lambda present: dict(
                    list({**present, **gone}.items())[-_SETTLED_MAXIMUM:]
                ),
            )

    def whole_vector(self) -> Context:
        """Return the vector with what is known of settled incarnations, one
        by one: for who has nothing, or is not a member any more."""
        return Vector({**self.local_state.get(_SETTLED), **self.vector()})

    def _ended(self, incarnation: str, last: int) -> None:
        """Note the last number of an incarnation that this site leaves."""
        self.local_state.change(
            'vector', lambda present: union(present, {incarnation: last})
        )

    def _has_met(self) -> bool:
        """Say whether this site ever took in what another one had."""
        return any(
            not name.startswith(f'{self.site}.')
            for name in self.local_state.get('vector')
        )

    def _mourned(self) -> bool:
        """Say whether other sites may know what is missing here; called when
        the data turned out to be an older copy."""
        going = self.round('going')
        return not self.replicates and bool(
            self._has_met()
            or (going and going.entered - {self.site})
            or any(
                key != f'site/{self.site}'
                for _, key in self.engine.scan(
                    index_terms.kind_index('site'), limit=2
                )
            )
        )

    # -- at other sites ---------------------------------------------------
    def round(self, which: str) -> Round | None:
        """Return a round as it is known here.

        :param which: ``going``, or ``done``: the last that all were in
        """
        kept = self.local_state.get(ROUND).get(which)
        return (
            None if kept is None else stability_rounds.from_document(kept, {})
        )

    def stable_vector(
        self, sites: Collection[str] | None = None
    ) -> Context | None:
        """Return the writes that every site has, where what all had written
        when they said so is here; None if that is not known.

        :param sites: all that take part; None: by their records
        """
        return stability_rounds.stable_vector(
            self.round('done'),
            self.round('going'),
            self.vector(),
            self._members() if sites is None else sites,
        )

    def sites(self) -> Iterator[Record]:
        """Yield the records of all sites, for decisions that rest on having
        all: one that the index lost is known by what it has.

        :raises RecordCorrupt, RecordTooNew: one can't be read
        """
        for key, entry in self._site_entries().items():
            yield self.read(key, entry)

    def _site_entries(self) -> dict[str, Entry]:
        keys = {
            key for _, key in self.engine.scan(index_terms.kind_index('site'))
        }
        done = self.round('done')
        if done is not None:
            keys |= {f'site/{name}' for name in done.entered}
        return self.engine.get_many(sorted(keys))

    def _members(self) -> list[str]:
        """Return the names of the sites that take part. It is asked with each
        exchange: only records that changed since are read.

        :raises RecordCorrupt, RecordTooNew: one can't be read
        """
        known = self._known_members
        found: dict[str, tuple[Sequence[bytes], bool]] = {}
        for key, entry in self._site_entries().items():
            values, takes_part = known.get(key, ((), False))
            if values != entry.values:
                site = self.read(key, entry)
                takes_part = not resolved_values(site).get('retired')
            found[key] = entry.values, takes_part
        self._known_members = found
        return [
            key.removeprefix('site/')
            for key, (_, takes_part) in found.items()
            if takes_part
        ]

    def is_passed(self, record: Record) -> bool:
        """Say whether every site that takes part has a record as it is."""
        passed = self.stable_vector()
        return passed is not None and includes(passed, record.seen)

    def creation_is_passed(self, record: Record) -> bool:
        """Say whether every site that takes part has heard of a record's
        creation, and what they created before that is here."""
        made = record.fields.get('created_at', {})
        if not made:
            return False
        passed = self.stable_vector()
        return passed is not None and all(covers(passed, dot) for dot in made)
