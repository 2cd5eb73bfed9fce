# SPDX-License-Identifier: Apache-2.0
"""Saves the agent repeated reads of a metadata backend that all sites share.

Each read of such a backend crosses the WAN. Most periodic tasks need the site
records, and each step of a transfer needs the image's record. The image
watcher already reads every changed record, so it keeps copies: of all site
records, and of the images that have just changed. A copy lags behind the
backend by about a second, as a site with its own backend lags behind the
other sites.

The copies are used only while the watcher succeeds. Otherwise all reads go to
the backend.
"""

from collections.abc import Iterator, Sequence
from typing import Any, cast

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import replica_index
from glance_geo.core.records.record import Record, Unreadable
from glance_geo.replication.cluster import membership
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.tasks import Signal

# Just below the watcher's longest pause, so that each idle poll verifies.
_VERIFY_SECONDS = 50.0
# Bounds the age of an image's copy if a change notification is lost.
_IMAGE_SECONDS = 10.0
_IMAGES = 32


class RecordCache:
    """Copies of site and image records, which the image watcher updates.

    Any thread may use ``records``. Nothing is cached if the site has its own
    backend.

    :param site: name of this site
    :ivar records: the record store, with reads answered from the copies.
        ``update``, ``images_of`` and ``list_strict`` always read the backend.
    :ivar uncached: the record store itself
    :ivar sites: the records by site name; None while the cache is not in use
    :ivar has_pages: whether the backend contains replica index pages. Agents
        write none to a shared backend, but a migration can import some.
    :ivar changed: emitted when a site record has changed
    """

    def __init__(self, clock: Clock, records: SiteRecords, site: str):
        self._clock = clock
        self._site = self._verified_site = site
        self._verify_at = 0.0
        # The backend's list of sites can be outdated, and lack one of these.
        self._noted_sites: set[str] = set()
        # Key -> (record, monotonic time at which the copy expires).
        self._images: dict[str, tuple[Record, float]] = {}
        # Several threads change single entries, so iterate only over a copy.
        self.sites: dict[str, Record] | None = None
        self.has_pages = False
        self.changed = Signal()
        self.uncached = records
        self.records = (
            cast(SiteRecords, _CachedRecords(self))
            if records.replicates
            else records
        )

    def note(self, record: Record | Unreadable) -> None:
        """Update the copies with a new or changed record of any kind."""
        kind, _, id = record.key.partition('/')
        self.has_pages |= _is_page(record.key)
        if kind == 'site':
            self._noted_sites.add(id)
        if self.sites is None:
            return
        self.discard_image(record.key)
        if not isinstance(record, Record) or record.sealed or record.is_marker:
            if kind == 'site':
                self.invalidate()
        elif kind == 'site':
            self.put_site(id, record)
        # The data of an active image never changes, so a copy cannot make the
        # agent reject a request for data that was just uploaded.
        elif kind == 'image' and read_image_info(record).ready:
            expires_at = self._clock.monotonic() + _IMAGE_SECONDS
            self._images[record.key] = record, expires_at
            for key in list(self._images)[:-_IMAGES]:
                self.discard_image(key)

    def image(self, key: str) -> Record | None:
        """Return the copy of an image's record, or None if there is none."""
        record, expires_at = self._images.get(key, (None, 0.0))
        return record if self._clock.monotonic() < expires_at else None

    def discard_image(self, key: str) -> None:
        """Discard the copy of an image's record, if there is one."""
        self._images.pop(key, None)

    def put_site(self, site: str, record: Record | None) -> None:
        """Replace the copy of a site's record; None if it has no record."""
        sites = self.sites
        if sites is None or sites.get(site) == record:
            return
        if record is None:
            sites.pop(site, None)
        else:
            sites[site] = record
        self.changed.emit()

    def invalidate(self) -> None:
        """Discard all copies, because a change may have been missed."""
        self.sites, self._images = None, {}

    def caught_up(self) -> None:
        """Load or verify the site records, once ``note`` has seen all changes.

        After a failed read the cache is not used, so readers get the error.
        """
        if not self.uncached.replicates:
            return
        try:
            if self.sites is None:
                # No later change would correct an outdated record.
                listed = {each.id for each in self.uncached.sites()}
                self.sites = membership.read_current(
                    self.uncached, sorted(listed | self._noted_sites)
                )
                self.changed.emit()
            elif self._clock.monotonic() >= self._verify_at:
                self._verify(sorted(self.sites))
            else:
                return
        except errors.GeoError:
            self.invalidate()
        self._verify_at = self._clock.monotonic() + _VERIFY_SECONDS

    def _verify(self, names: Sequence[str]) -> None:
        """Read this site's record and one other, in rotation.

        The watcher sees no change if the database is restored from a backup.
        """
        self._verified_site = next(
            (name for name in names if name > self._verified_site),
            min(names, default=self._site),
        )
        for site in sorted({self._site, self._verified_site}):
            current = membership.read_current(self.uncached, [site])
            self.put_site(site, current.get(site))


def _is_page(key: str) -> bool:
    kind, _, id = key.partition('/')
    return kind == 'holding' and replica_index.is_page(id)


def _in_order(sites: dict[str, Record]) -> Iterator[Record]:
    return (record for _, record in sorted(sites.copy().items()))


class _CachedRecords:
    """Record store wrapper that answers from a ``RecordCache`` if it can."""

    def __init__(self, cache: RecordCache):
        self._records = cache.uncached
        self._cache = cache

    def __getattr__(self, name: str) -> Any:
        return getattr(self._records, name)

    def get(self, kind: str, id: str) -> Record | None:
        sites = self._cache.sites
        if kind == 'site' and sites is not None:
            return sites.get(id)
        return self._cache.image(f'{kind}/{id}') or self._records.get(kind, id)

    def sites(self) -> Iterator[Record]:
        sites = self._cache.sites
        return self._records.sites() if sites is None else _in_order(sites)

    def list(self, kind: str) -> Iterator[Record]:
        sites = self._cache.sites
        if kind == 'site' and sites is not None:
            return _in_order(sites)
        return self._records.list(kind)

    def states(self, keys: Sequence[str]) -> Iterator[Record | Unreadable]:
        if len(keys) == 1 and (image := self._cache.image(keys[0])):
            return iter([image])
        keys = self._possible(keys)
        return self._records.states(keys) if keys else iter(())

    def advisory_states(
        self, keys: Sequence[str]
    ) -> Iterator[Record | Unreadable]:
        keys = self._possible(keys)
        return self._records.advisory_states(keys) if keys else iter(())

    def _possible(self, keys: Sequence[str]) -> Sequence[str]:
        """Omit the keys that are known not to exist."""
        if self._cache.sites is None or self._cache.has_pages:
            return keys
        return [key for key in keys if not _is_page(key)]

    def update(self, kind: str, id: str, *more: Any, **options: Any) -> Any:
        record = self._records.update(kind, id, *more, **options)
        self._cache.discard_image(f'{kind}/{id}')
        if kind == 'site':
            self._cache.put_site(id, record)
        return record
