# SPDX-License-Identifier: Apache-2.0
"""What a site does when its data went backwards: a backup put back, a disk
rolled back, an engine emptied."""

import contextlib
import logging
import time
from collections.abc import Iterable, Iterator, Mapping

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import (
    incarnation_order,
    incarnation_site,
    pruned_key,
)
from glance_geo.db.records import writers
from glance_geo.db.records.vectors import RecordVectors
from glance_geo.db.records.writers import NumberingWriter

LOG = logging.getLogger(__name__)

_AHEAD_MAXIMUM = 1 << 40
"""No site loses so many writes: who claims it is not believed."""

# Each claim costs the site a name, and a while without writes.
_CLAIMS_MAXIMUM = 20
_CLAIMS_SECONDS = 86_400.0
_PASSED_ON = ''
"""Account of the claims that their teller may have from somebody else."""


def _why(seen: Mapping[str, int], mine: Context, name: str) -> str:
    """Say what another site knows of this one that is not here."""
    if name not in seen or name == pruned_key(incarnation_site(name)):
        return 'knows that it began anew since'
    return (
        f'has seen its write {vectors.gapless(seen[name])}, and '
        f'{vectors.gapless(mine.get(name, 0))} is its last'
    )


class Restores(RecordVectors):
    """Notices that this site's data is an older copy."""

    def __init__(
        self, engine: MetadataBackend, site: str, fence_dir: str | None = None
    ):
        self._claims: dict[str, list[float]] = {}
        self._sought: dict[str, int] = {}
        super().__init__(engine, site, fence_dir)

    def renew_incarnation(self) -> str:
        """Number writes under a new name from now on.

        Needed when peers know writes of this incarnation that are not here:
        the data was restored, and its next numbers were used before.
        """
        if isinstance(self._writer, writers.NumberingWriter):
            self._writer.renew()
        else:
            self._writer.refresh()
        return self.incarnation

    @property
    def stale_reason(self) -> str:
        """Why this site must take in what others have before it writes;
        '' if it need not."""
        if self.numbered:
            self._writer.refresh()
        return self._writer.identity.behind

    def insist(self) -> None:
        """Write without what other sites have, until one is reached."""
        if isinstance(self._writer, NumberingWriter):
            self._writer.insist()

    def mark_caught_up(self) -> None:
        """What another site has is here: write again."""
        if isinstance(self._writer, NumberingWriter):
            LOG.info(
                'Site %s has what another one has: it writes again', self.site
            )
            self._writer.mark_caught_up()

    @contextlib.contextmanager
    def restoring(self, seen: Context, why: str) -> Iterator[None]:
        """Take in a backup of this site, within; may be repeated.

        The site goes on under a new name, and writes nothing before all of the
        backup is here; nor, where other sites may know what is newer, before
        it has taken that in.

        :param seen: up to where the backup has all writes
        :param why: the site is behind until then, as operators are told
        """
        assert isinstance(self._writer, NumberingWriter)
        self._writer.renew(
            why, self._last_order((*seen, self.incarnation), seen)
        )
        yield
        self.advance(seen)
        if not self._mourned():
            self._writer.mark_caught_up()

    def replicated_position(self) -> tuple[str, int]:
        """Return the incarnation, and a number up to which another site had
        its writes when this data knew of it: so far each was given out once.

        What comes with a higher one must not meet what is here before the
        sender was ``heard``: if numbers were given out twice, one write
        would pass for having seen the other.
        """
        if not self.numbered or self.replicates:
            return '', 0
        done = self.round('done')
        number = 0 if done is None else done.least.get(self.incarnation, 0)
        return self.incarnation, 0 if vectors.is_sealed(number) else number

    def _own(self, seen: Mapping[str, int]) -> list[str]:
        """Return the incarnations of this site, of some."""
        prefix = f'{self.site}.'
        return [name for name in seen if name.startswith(prefix)]

    def _more(self, seen: Mapping[str, int], mine: Context) -> Iterator[str]:
        """Yield the incarnations of this site of which another one has seen
        more than is here."""
        for name in self._own(seen):
            number = seen[name]
            here = vectors.gapless(mine.get(name, 0))
            ahead = vectors.gapless(number) - here
            if ahead >= _AHEAD_MAXIMUM:
                LOG.warning(
                    'Nobody can have seen write %d of %s: %d is its last here',
                    number,
                    name,
                    here,
                )
            elif ahead > 0 or (
                vectors.is_sealed(number) and name == self._writer.incarnation
            ):
                # One that this site once closed is not its present one.
                yield name
        if Vector(seen).has_pruned(self._writer.incarnation):
            # Nor is one that it declared settled.
            yield self._writer.incarnation

    def _last_order(
        self, names: Iterable[str], seen: Mapping[str, int]
    ) -> int:
        """Return the highest order that an incarnation of this site has."""
        return max(
            seen.get(pruned_key(self.site), 0),
            *(
                incarnation_order(name) or 0
                for name in names
                if incarnation_site(name) == self.site
            ),
        )

    def _is_heeded(self, account: str) -> bool:
        """Count how often this site had to begin anew; say whether it still
        does: no site's data goes backwards so often."""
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
        """Compare what another site has seen of this one with what is here.

        If it has seen more, this data is an older copy: the next numbers may
        have been used before. The site goes on under a new name, writes anew
        what has such a number, and takes in what others have before it
        writes anything else.

        :param relayed: the other site tells it as it heard it, unchecked
        :returns: whether this was found now and took numbers back, so that
            what this site's vector said before no longer holds
        :raises PeerMisbehaved: the other site says so again and again
        """
        if (
            not isinstance(self._writer, NumberingWriter)
            or self.replicates
            or not self._own(seen)
        ):
            return False
        mine = self.vector()
        known = self._writer.identity
        # A former name is looked for once: what nobody sends any more would
        # make this site begin anew with each exchange.
        more = [
            name
            for name in self._more(seen, mine)
            if name == known.incarnation
            or vectors.gapless(seen[name]) > self._sought.get(name, 0)
        ]
        if not more or known.behind and known.incarnation not in more:
            return False
        # Nobody honest believes in writes under the present name before this
        # site was asked. Of a former one it can't be asked: others pass on
        # what they were told, and must not be refused for it.
        is_own_word = known.incarnation in more and not relayed
        is_heeded = self._is_heeded(peer if is_own_word else _PASSED_ON)
        if is_own_word and not is_heeded:
            raise errors.PeerMisbehaved(
                f'site {peer} says again and again that it knows writes of '
                f'site {self.site} which are not here'
            )
        # What was here when the site left a name is no news afterwards.
        self._sought.update(
            {
                name: max(
                    vectors.gapless(seen.get(name, 0)),
                    vectors.gapless(mine.get(name, 0)),
                )
                for name in more
            }
        )
        if not is_heeded:
            return False
        name = max(more, key=lambda name: (name == known.incarnation, name))
        why = _why(seen, mine, name)
        LOG.warning('Restored data? Site %s %s (%s)', peer, why, name)
        above = self.replicated_position()[1]
        self._writer.renew(
            f'site {peer} {why}', self._last_order((*seen, *mine), seen)
        )
        if known.incarnation in more:
            self._writer.renumber(known.incarnation, above)
            # So far it is here under its old numbers; others bring the rest.
            self.local_state.change(
                'vector', lambda present: {**present, known.incarnation: above}
            )
            return True
        return False
