# SPDX-License-Identifier: Apache-2.0
"""Version vectors: which writes this site has, and which writes all sites
have.

A version vector maps each incarnation (writer name) to the sequence number up
to which all of its writes are present.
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
"""The only vector key on a backend that does not number writes."""
ROUND = 'round'
"""Name of the local document with the current and last completed rounds."""

# Half of the largest vector that peers accept.
_ENTRIES_MAXIMUM = validation.INCARNATIONS_MAXIMUM // 2
_PRUNED_DOCUMENT = 'settled'
"""Name of the local document with the last numbers of pruned incarnations."""
_MAX_PRUNED = 4000


class RecordVectors(RecordEntries):
    """Record store layer that maintains the site's version vector.

    :param fence_dir: tmpfs directory for the file that detects database
        rollbacks
    """

    def __init__(
        self, backend: MetadataBackend, site: str, fence_dir: str | None = None
    ):
        super().__init__(backend, site)
        self._known_members: dict[str, tuple[Sequence[bytes], bool]] = {}
        self._writer = self._make_writer(fence_dir)

    def _make_writer(self, fence_dir: str | None) -> writers.Writer:
        return writers.create_writer(
            self.backend,
            self.site,
            self._ended,
            self._needs_catch_up,
            fence_dir,
        )

    @property
    def incarnation(self) -> str:
        """The ID in version vectors under which this site numbers its writes.

        The ID changes, for example, after a restore, so that no sequence
        number is reused.
        """
        return self._writer.incarnation

    # -- the local vector --
    def vector(self) -> Context:
        """Return this site's version vector, which tells which writes it has.

        The vector maps each writer ID to the sequence number up to which all
        of that writer's writes are present here. On a backend that does not
        number writes, the vector holds only the current time, from which a
        later poll for changes can resume.
        """
        if not self.numbered:
            return {CHANGED: wall_ms()}
        # Another process may have detected a new database generation, whose
        # numbers must not be attributed to the previous incarnation.
        self._writer.refresh()
        name = self.incarnation
        # Read the local number first. Concurrent writes are then sent twice,
        # whereas the opposite order would lose them.
        own = self.backend.last_number()
        # Only this site is authoritative for its current incarnation.
        return Vector({**self.local_state.get('vector'), name: own})

    def advance(self, seen: Mapping[str, int]) -> None:
        """Advance this site's version vector to include the vector ``seen``.

        Call this method only after all writes that ``seen`` covers have been
        merged locally.
        """

        def join(present: Context) -> Context:
            joined = vectors.join_vectors(present, seen)
            joined.pop(CHANGED, None)
            self._save_pruned(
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

    def _save_pruned(self, pruned: Context) -> None:
        """Save the last numbers of incarnations that are pruned from the
        vector, because a retired site may rejoin with later writes.
        """
        if pruned:
            self.local_state.change(
                _PRUNED_DOCUMENT,
                lambda present: dict(
                    list({**present, **pruned}.items())[-_MAX_PRUNED:]
                ),
            )

    def expanded_vector(self) -> Context:
        """Return this site's version vector, including obsolete writer IDs.

        A site takes a new writer ID after a restore, for example. The normal
        vector collapses a site's old IDs into one entry, whereas this form
        also lists the last sequence number of each. An empty or retired site
        needs this longer form to sync.
        """
        return Vector(
            {**self.local_state.get(_PRUNED_DOCUMENT), **self.vector()}
        )

    def _ended(self, incarnation: str, last: int) -> None:
        """Record the last sequence number of an incarnation of this site that
        ends.
        """
        self.local_state.change(
            'vector', lambda present: union(present, {incarnation: last})
        )

    def _has_synced(self) -> bool:
        """Return True if this site has ever synced writes from another
        site.
        """
        return any(
            not name.startswith(f'{self.site}.')
            for name in self.local_state.get('vector')
        )

    def _needs_catch_up(self) -> bool:
        """Return True if other sites may have writes that a rollback removed
        here.
        """
        current_round = self.round('going')
        return not self.replicates and bool(
            self._has_synced()
            or (current_round and current_round.entered - {self.site})
            or any(
                key != f'site/{self.site}'
                for _, key in self.backend.scan(
                    index_terms.kind_index('site'), limit=2
                )
            )
        )

    # -- other sites --
    def round(self, slot: str) -> Round | None:
        """Return this site's stored copy of a stability round, or None.

        A stability round collects the version vectors of all sites, to
        determine which writes they all have.

        :param slot: ``going`` for the current round, ``done`` for the last
            completed one
        """
        document = self.local_state.get(ROUND).get(slot)
        return (
            None
            if document is None
            else stability_rounds.from_document(document, {})
        )

    def stable_vector(
        self, sites: Collection[str] | None = None
    ) -> Context | None:
        """Return the version vector of the writes that all member sites have.

        Tombstones that this vector covers can be garbage-collected.

        :param sites: the member sites; None to read them from the site records
        :returns: None until every member has reported its version vector in
            the same round of reports, and this site has applied all the
            reported writes
        """
        return stability_rounds.stable_vector(
            self.round('done'),
            self.round('going'),
            self.vector(),
            self._members() if sites is None else sites,
        )

    def sites(self) -> Iterator[Record]:
        """Yield the records of all sites.

        A damaged index must not hide a site, so every site that took part in
        the last completed exchange of version vectors is also looked up by
        name.

        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
        """
        for key, entry in self._site_entries().items():
            yield self.read(key, entry)

    def _site_entries(self) -> dict[str, Entry]:
        keys = {
            key for _, key in self.backend.scan(index_terms.kind_index('site'))
        }
        completed_round = self.round('done')
        if completed_round is not None:
            keys |= {f'site/{name}' for name in completed_round.entered}
        return self.backend.get_many(sorted(keys))

    def _members(self) -> list[str]:
        """Return the names of the member sites.

        Every sync calls this, so only changed records are decoded.

        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
        """
        cached = self._known_members
        membership: dict[str, tuple[Sequence[bytes], bool]] = {}
        for key, entry in self._site_entries().items():
            values, is_member = cached.get(key, ((), False))
            if values != entry.values:
                site = self.read(key, entry)
                is_member = not resolved_values(site).get('retired')
            membership[key] = entry.values, is_member
        self._known_members = membership
        return [
            key.removeprefix('site/')
            for key, (_, is_member) in membership.items()
            if is_member
        ]

    def is_stable(self, record: Record) -> bool:
        """Return True if every member site has this version of a record."""
        stable = self.stable_vector()
        return stable is not None and includes(stable, record.seen)

    def is_creation_stable(self, record: Record) -> bool:
        """Return True if every member site has seen a record's creation.

        In that case all records that those sites created earlier are also
        present here.
        """
        creation_dots = record.fields.get('created_at', {})
        if not creation_dots:
            return False
        stable = self.stable_vector()
        return stable is not None and all(
            covers(stable, dot) for dot in creation_dots
        )
