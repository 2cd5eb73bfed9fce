# SPDX-License-Identifier: Apache-2.0
"""Two to five sites in one process, and the links between them.

Each site has a real backend and data API. Pulls, audits, gossip, tombstone
garbage collection, retirement and bootstrap use the real code. The clock is
simulated and random names come from the seed, so a history is reproducible.
"""

import contextlib
import copy
import dataclasses
import datetime
import itertools
import os
import random
import shutil
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from benchlib.inprocess import record_server
from glance.context import RequestContext
from oslo_utils import timeutils

from glance_geo.core import errors
from glance_geo.core.records.clock import HybridClock
from glance_geo.db.api import DataAPI
from glance_geo.db.backends import memory
from glance_geo.db.backends.sqlite.backend import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import quarantine
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.placement import home
from glance_geo.replication.replicas.glance_backend import (
    NO_STORES,
    GlanceBackend,
)
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.sync import bootstrap, gc
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.pull import pull
from tests.histories import peers
from tests.histories.model import Model
from tests.support import audits, convergence

SITES = ('paris', 'rennes', 'nantes', 'lyon', 'lille')
_START_MS = 1_790_000_000_000
_TICK_MS = 10
# Negative, to include the tombstones of sites whose clock is ahead.
_ANY_AGE_US = -8 * 86_400_000_000
_ANY_TIME_US = 1 << 62


class _Policy:
    def check_is_admin(self, context: Any) -> bool:
        return False


def user(project: str) -> RequestContext:
    return RequestContext(
        project_id=project,
        user_id=project,
        policy_enforcer=_Policy(),
        overwrite=False,
    )


ADMIN = RequestContext(
    is_admin=True, policy_enforcer=_Policy(), overwrite=False
)


class Site:
    """One site: a backend, its data API and an agent's replication code."""

    def __init__(self, world: 'World', name: str):
        self.site = name
        self.skew = 0
        self._world = world
        self.directory = world.directory and world.directory / name
        self._peers = {
            other: peers.InProcessPeer(
                name,
                other,
                lambda other=other: world.sites[other].server,
                lambda other=other: (name, other) not in world.cuts,
                lambda path, frame, other=other: world.took(
                    other, name, path, frame
                ),
                lambda: self.records.rollbacks.replicated_position(),
                world.certificate,
            )
            for other in world.names
            if other != name
        }
        if self.directory:
            self.directory.mkdir()
        self.open(self.new_engine())

    def new_engine(self) -> Any:
        if self.directory:
            return open_backend(f'sqlite:///{self.directory}/metadata.db')
        return memory.open_backend('memory://')

    def open(self, backend: Any) -> None:
        """Start the site's components on a backend."""
        self._log = RecordStore(
            backend,
            self.site,
            clock=HybridClock(lambda: self._world.wall + self.skew),
        )
        self.api = DataAPI(self._log, self)
        self.digests = DigestCache(self._log)
        self.server = record_server(
            self.site, self._log, self._world.names, self.digests
        )
        # Announce the site as an agent does. A site that must catch up first
        # retries later.
        with contextlib.suppress(errors.GeoError):
            self._log.update(
                'site',
                self.site,
                lambda present: (
                    None if present else {'site': {'name': self.site}}
                ),
            )

    @property
    def records(self) -> RecordStore:
        return self._log

    # The agent interface that the data API and replication use.
    def members(self) -> list[str]:
        return membership.members(self._log, self._world.names)

    def claim_home(self, image: str) -> None:
        home.claim(SystemClock(), self._log, self._peers, self.site, image)

    def catch_up(self, has_arrived) -> None:
        pass  # Only the steps of a history replicate records.

    def changed(self) -> None:
        pass

    def peer(self, site: str) -> peers.InProcessPeer:
        return self._peers[site]

    def retires(self, site: str) -> bool:
        """Return whether this site considers ``site`` retired."""
        return bool(membership.retired(self._log.get('site', site)))


class World:
    """The sites, their links and the checker's model.

    :param directory: directory for the SQLite files, or None to run in memory
    :ivar cuts: (client, server) pairs of the links that are cut
    :ivar retired: the sites that were ever retired
    """

    def __init__(
        self,
        names: tuple[str, ...],
        seed: int,
        directory: Path | None = None,
        judges_equals: bool = False,
    ):
        self.names, self.directory = names, directory
        self.model = Model(names, judges_equals)
        self.ticks = 0
        self.acting: Site | None = None
        self.cuts: set[tuple[str, str]] = set()
        self.backups: dict[str, tuple[Any, dict[int, int]]] = {}
        self.retired: set[str] = set()
        self._issued = dict.fromkeys(names, 1)
        self.restored = self.forgot = False
        self._rng = random.Random(seed)

    @contextlib.contextmanager
    def running(self) -> Iterator['World']:
        """Start the sites with the simulated clock and seeded UUIDs."""
        with (
            mock.patch.object(uuid, 'uuid4', self._uuid),
            mock.patch.object(timeutils, 'utcnow', self._now),
            mock.patch.object(time, 'time_ns', lambda: self.wall * 1_000_000),
        ):
            self.sites = {name: Site(self, name) for name in self.names}
            self.meet()
            try:
                yield self
            finally:
                for site in self.sites.values():
                    site.records.backend.close()

    def _uuid(self) -> uuid.UUID:
        return uuid.UUID(int=self._rng.getrandbits(128), version=4)

    def _now(self, with_timezone: bool = False) -> datetime.datetime:
        skew = self.acting.skew if self.acting else 0
        return datetime.datetime.fromtimestamp(
            (self.wall + skew) / 1000, datetime.UTC
        ).replace(tzinfo=None)

    def at(self, name: str) -> Site:
        """Return a site, and make its clock the one that the data API sees."""
        self.acting = self.sites[name]
        return self.acting

    @property
    def wall(self) -> int:
        """The simulated time in ms."""
        return _START_MS + _TICK_MS * self.ticks

    def tick(self) -> None:
        self.ticks += 1

    def took(self, source: str, to: str, path: str, frame: bytes) -> None:
        """Record that site ``to`` merged a record from ``source``.

        An audit may reject a record that the site does not have.
        """
        number = peers.born(frame)
        if number in self.model.things and (
            path != '/v1/states'
            or self.sites[to].records.backend.get(peers.key(frame)) is not None
        ):
            self.model.sent(source, to, number)

    # -- between the sites --------------------------------------------------
    def pull(self, to: str, source: str, torn: int | None = None) -> int:
        """Pull as an agent does, and return the number of records received."""
        site = self.at(to)
        if site.retires(source):
            return 0
        peer = site.peer(source)
        peer.torn, before = torn, peer.frames_received
        with contextlib.suppress(errors.SiteRetired, errors.Unreachable):
            pull(site.records, peer)
        peer.torn = None
        return peer.frames_received - before

    def gossip(self, at: str) -> None:
        site = self.at(at)
        for other in site.members():
            if other != at:
                with contextlib.suppress(
                    errors.SiteRetired, errors.Unreachable
                ):
                    gc.exchange_round(site.records, site.peer(other))

    def meet(self, rounds: int = 1) -> int:
        """Sync all connected pairs of sites, and return the number of records
        sent in the last round.
        """
        received = 0
        for _ in range(rounds):
            received = 0
            for to, source in itertools.permutations(self.names, 2):
                received += self.pull(to, source)
        return received

    def audit(self, at: str) -> None:
        site = self.at(at)
        others = [name for name in site.members() if name != at]
        for other in others:
            with contextlib.suppress(errors.SiteRetired, errors.Unreachable):
                audits.audit(site.records, site.peer(other), site.digests)

    def free(self, at: str) -> None:
        """Delete the data of deleted images from site-local stores."""
        site = self.at(at)
        backend = GlanceBackend(
            Runtime.system(),
            at,
            site.records,
            dataclasses.replace(NO_STORES, delete=lambda url, store: None),
            lambda: True,
        )
        # A site that must catch up first deletes the data later.
        with contextlib.suppress(errors.BackendUnavailable):
            for record, _ in list(site.records.gc.tombstones(_ANY_TIME_US)):
                backend.delete_data(record)

    def forget(self, at: str) -> int:
        """Collect the tombstones that all sites have seen, and return the
        number that remain.
        """
        self.free(at)
        self.gossip(at)
        site = self.at(at)
        stats = gc.TombstoneStats()
        with mock.patch.object(site.records, 'trash_period_us', _ANY_AGE_US):
            gc.collect_tombstones(site.records, site.members(), stats)
        self.forgot = self.forgot or stats.collected > 0
        gc.prune_siblings(site.records, at, site.members(), random.Random())
        gc.collect_field_tombstones(site.records, at, site.members())
        return stats.waiting

    def retire(self, by: str, site: str) -> None:
        retirement.retire(self.at(by).records, site, by, force=True)
        self.retired.add(site)

    def certificate(self, name: str) -> dict[str, Any]:
        """Return the current certificate of a site."""
        return peers.certificate(name, self._issued[name])

    def takes_old_key(self, at: str, name: str) -> bool:
        """Return whether site ``at`` accepts a bootstrap with the original key
        of site ``name``.
        """
        thief = peers.InProcessPeer(
            name,
            at,
            lambda: self.sites[at].server,
            lambda: True,
            lambda path, frame: None,
            lambda: ('', 0),
        )
        try:
            with thief.records({}, bootstrap=True) as frames:
                return bool([*frames, frames.last])
        except errors.PeerRefused:
            return False

    def recorded(self, name: str) -> set[int | None]:
        """Return the entities for which a site has a record or a tombstone."""
        return {
            peers.born(_encoded(record))
            for record in self.sites[name].records.replication.newer({})
        }

    def rejoin(self, name: str, source: str) -> set[int]:
        """Admit a site with new keys and bootstrap it, as an operator does.

        :returns: the entities whose records were exported first
        """
        membership.admit(self.at(source).records, name, source)
        self._issued[name] = self.wall * 1000 + 1
        site = self.at(name)
        peer = site.peer(source)
        exported: set[int | None] = set()

        def begin(seen: dict[str, int]) -> None:
            exported.update(
                peers.born(frame)
                for frame in map(
                    _encoded, bootstrap.unseen(site.records, seen)
                )
            )
            quarantine.reset_metadata(site.records)
            # The bootstrap delivers everything that the source has.
            self.model.restored(name, self.model.copy_of(source))

        with contextlib.suppress(errors.SiteRetired):
            bootstrap.run(SystemClock(), site.records, peer, begin)
        site.open(site.records.backend)
        return {number for number in exported if number is not None}

    # -- backups ------------------------------------------------------------
    def back_up(self, name: str) -> None:
        backend = self.at(name).records.backend
        if self.directory:
            directory = self.directory / f'{name}-{self._uuid()}'
            backend._query('PRAGMA wal_checkpoint(TRUNCATE)')
            shutil.copytree(self.directory / name, directory)
            backup: Any = directory
        else:
            backup = convergence.snapshot(backend)
        self.backups[name] = backup, self.model.copy_of(name)

    def restore(self, name: str, how: str) -> None:
        """Replace a site's data with its last backup.

        :param how: ``file`` replaces the database file; ``in place``
            overwrites it, as cp does; ``disk`` rolls back all files, as a disk
            snapshot does
        """
        site, (backup, known) = self.at(name), self.backups[name]
        backend = site.records.backend
        if self.directory:
            backend.close()
            _restore_files(backup, self.directory / name, how)
            backend = site.new_engine()
        else:
            vars(backend).update(copy.deepcopy(backup))
            backend.renew_generation()  # as after a process restart
        self.model.restored(name, known)
        self.restored = True
        site.open(backend)


def _encoded(record: Any) -> bytes:
    from glance_geo.core.records import codec

    return codec.encode(record)


def _restore_files(backup: Path, directory: Path, how: str) -> None:
    for end in ('-wal', '-shm'):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(directory / f'metadata.db{end}')
    if how == 'file':
        shutil.copy(backup / 'metadata.db', directory / 'metadata.db.new')
        os.replace(directory / 'metadata.db.new', directory / 'metadata.db')
        return
    for path in directory.iterdir():
        if how == 'disk' and not (backup / path.name).exists():
            path.unlink()
    for path in backup.iterdir():
        if how == 'disk' or path.name == 'metadata.db':
            # Overwrite the file, so that its inode stays the same.
            with open(directory / path.name, 'wb') as file:
                file.write(path.read_bytes())
