# SPDX-License-Identifier: Apache-2.0
"""Detection of, and recovery from, a rollback of a site's metadata.

A rollback is a restored backup, a reverted disk or an emptied backend. The
site then starts a new incarnation, so that it does not reuse sequence numbers.
"""

import contextlib
import logging
import time
from collections.abc import Iterable, Iterator, Mapping

from glance_geo.core import errors
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import (
    incarnation_order,
    incarnation_site,
    pruned_key,
)
from glance_geo.db.records import writers
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.local_state import load_round
from glance_geo.db.records.replication_log import ReplicationLog
from glance_geo.db.records.writers import NumberingWriter

LOG = logging.getLogger(__name__)

_AHEAD_MAXIMUM = 1 << 40
"""A claim that this many writes were lost is implausible and is ignored."""

# Each rollback claim forces a new incarnation and blocks writes for a while.
_CLAIMS_MAXIMUM = 20
_CLAIMS_SECONDS = 86_400.0
_RELAYED = ''
"""Rate limit key for rollback claims that a peer may only have relayed."""


def _describe_rollback(
    seen: Mapping[str, int], local_vector: Context, name: str
) -> str:
    """Describe a peer's evidence of a rollback, as a clause for a message."""
    if name not in seen or name == pruned_key(incarnation_site(name)):
        return 'has writes of this site that are missing here'
    return (
        'has writes of this site that are missing here (numbers '
        f'{vectors.gapless(local_vector.get(name, 0)) + 1} to '
        f'{vectors.gapless(seen[name])})'
    )


class RollbackDetector:
    """Detects a rolled-back database, and recovers from the rollback."""

    def __init__(self, records: RecordEntries, log: ReplicationLog):
        self._records = records
        self._local_state = records.local_state
        self._site = records.site
        self._log = log
        self._claims: dict[str, list[float]] = {}
        self._requested_counters: dict[str, int] = {}

    def renew_incarnation(self) -> str:
        """Give this site a new ID in version vectors, and return the ID.

        The site numbers its writes under this ID (its incarnation). A new ID
        is required after a restore, when the next sequence numbers of the
        current ID may already have been used.
        """
        if isinstance(self._log.writer, writers.NumberingWriter):
            self._log.writer.renew()
        else:
            self._log.writer.refresh()
        return self._log.incarnation

    def force_writes(self) -> None:
        """Allow writes at a rolled-back site before it has caught up with a
        peer.
        """
        if isinstance(self._log.writer, NumberingWriter):
            self._log.writer.force_writes()

    def mark_caught_up(self) -> None:
        """Record that a rolled-back site has caught up with a peer, and allow
        writes.
        """
        if isinstance(self._log.writer, NumberingWriter):
            LOG.info(
                'Site %s has caught up with a peer and accepts writes again',
                self._site,
            )
            self._log.writer.mark_caught_up()

    @contextlib.contextmanager
    def restoring(self, seen: Context, reason: str) -> Iterator[None]:
        """Return a context manager within which a backup of this site is
        loaded.

        The site takes a new ID in version vectors, so that it reuses no
        sequence numbers, and rejects local writes until the backup is loaded.
        If other sites may have newer data, writes stay blocked until the site
        has caught up. An interrupted restore can be run again.

        :param seen: the backup's version vector
        :param reason: shown to operators while writes are blocked
        """
        assert isinstance(self._log.writer, NumberingWriter)
        self._log.writer.renew(
            reason, self._last_order((*seen, self._log.incarnation), seen)
        )
        yield
        self._log.advance(seen)
        if not self._log.needs_catch_up():
            self._log.writer.mark_caught_up()

    def replicated_position(self) -> tuple[str, int]:
        """Return how far this site's own writes are known to be replicated.

        Sequence numbers up to the returned one were certainly issued only
        once. A higher number may have been reused after a restore, so that one
        write would appear to supersede another. Check for a rollback with
        ``detect_rollback`` before merging a record with such a number.

        :returns: the site's current ID in version vectors and the sequence
            number; ('', 0) if the backend does not number writes or has its
            own replication
        """
        if not self._records.numbered or self._records.replicates:
            return '', 0
        completed_round = load_round(self._local_state, 'done')
        number = (
            0
            if completed_round is None
            else completed_round.least.get(self._log.incarnation, 0)
        )
        return self._log.incarnation, 0 if vectors.is_sealed(
            number
        ) else number

    def _own_incarnations(self, seen: Mapping[str, int]) -> list[str]:
        """Return the incarnations in a version vector that belong to this
        site.
        """
        prefix = f'{self._site}.'
        return [name for name in seen if name.startswith(prefix)]

    def _lagging_incarnations(
        self, seen: Mapping[str, int], local_vector: Context
    ) -> Iterator[str]:
        """Yield this site's incarnations for which a peer has seen more writes
        than exist locally.
        """
        for name in self._own_incarnations(seen):
            number = seen[name]
            local_counter = vectors.gapless(local_vector.get(name, 0))
            ahead = vectors.gapless(number) - local_counter
            if ahead >= _AHEAD_MAXIMUM:
                LOG.warning(
                    'Ignoring an implausible claim of write %d with writer '
                    'ID %s: the last local write is %d',
                    number,
                    name,
                    local_counter,
                )
            elif ahead > 0 or (
                vectors.is_sealed(number)
                and name == self._log.writer.incarnation
            ):
                # A sealed incarnation cannot be the current one.
                yield name
        if Vector(seen).has_pruned(self._log.writer.incarnation):
            # A pruned incarnation cannot be the current one either.
            yield self._log.writer.incarnation

    def _last_order(
        self, names: Iterable[str], seen: Mapping[str, int]
    ) -> int:
        """Return the highest ordinal among this site's incarnations."""
        return max(
            seen.get(pruned_key(self._site), 0),
            *(
                incarnation_order(name) or 0
                for name in names
                if incarnation_site(name) == self._site
            ),
        )

    def _accept_claim(self, account: str) -> bool:
        """Count a rollback claim; return False if the daily limit is
        exceeded.
        """
        now = time.monotonic()
        claims = [
            at
            for at in self._claims.get(account, ())
            if now - at < _CLAIMS_SECONDS
        ]
        if len(claims) >= _CLAIMS_MAXIMUM:
            return False
        self._claims[account] = [*claims, now]
        return True

    def detect_rollback(
        self, seen: Mapping[str, int], peer: str, relayed: bool = False
    ) -> bool:
        """Detect a rollback of the local database from a peer's version
        vector.

        If the peer has seen writes of this site that are missing locally,
        sequence numbers may have been reused. The site then takes a new ID in
        version vectors, renumbers the affected writes, and blocks local writes
        until it has caught up.

        :param seen: the peer's version vector
        :param peer: name of the peer site
        :param relayed: the peer forwards the vector from other sites,
            unverified
        :returns: True if writes were renumbered, which invalidates version
            vectors that this site reported earlier
        :raises PeerMisbehaved: the peer claims rollbacks too often
        """
        if (
            not isinstance(self._log.writer, NumberingWriter)
            or self._records.replicates
            or not self._own_incarnations(seen)
        ):
            return False
        local_vector = self._log.vector()
        identity = self._log.writer.identity
        # Try only once to recover a former incarnation's writes. If no peer
        # sends them, each sync would otherwise start a new incarnation.
        lagging = [
            name
            for name in self._lagging_incarnations(seen, local_vector)
            if name == identity.incarnation
            or vectors.gapless(seen[name])
            > self._requested_counters.get(name, 0)
        ]
        if (
            not lagging
            or identity.stale_reason
            and identity.incarnation not in lagging
        ):
            return False
        # An honest peer verifies writes of the current incarnation with this
        # site. It cannot verify those of a former one and only relays them, so
        # it must not be rejected for such claims.
        is_direct_claim = identity.incarnation in lagging and not relayed
        is_accepted = self._accept_claim(peer if is_direct_claim else _RELAYED)
        if is_direct_claim and not is_accepted:
            raise errors.PeerMisbehaved(
                f'site {peer} repeatedly claims to have seen writes of site '
                f'{self._site} that do not exist at site {self._site}'
            )
        # Writes that existed when an incarnation ended do not indicate another
        # rollback.
        self._requested_counters.update(
            {
                name: max(
                    vectors.gapless(seen.get(name, 0)),
                    vectors.gapless(local_vector.get(name, 0)),
                )
                for name in lagging
            }
        )
        if not is_accepted:
            return False
        name = max(
            lagging, key=lambda name: (name == identity.incarnation, name)
        )
        reason = _describe_rollback(seen, local_vector, name)
        LOG.warning(
            'The metadata may have been restored from a backup: site %s %s '
            '(writer ID %s)',
            peer,
            reason,
            name,
        )
        above = self.replicated_position()[1]
        self._log.writer.renew(
            f'site {peer} {reason}',
            self._last_order((*seen, *local_vector), seen),
        )
        if identity.incarnation in lagging:
            self._log.writer.renumber(identity.incarnation, above)
            # Writes up to this point keep their old numbers. Peers supply the
            # rest.
            self._local_state.change(
                'vector',
                lambda present: {**present, identity.incarnation: above},
            )
            return True
        return False
