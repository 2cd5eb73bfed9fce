# SPDX-License-Identifier: Apache-2.0
"""Taking in records that a peer sends: checked, and counted as seen only if
they came and were stored."""

import contextlib
import time
from collections.abc import Callable, Iterator

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, validation, vectors
from glance_geo.core.records.quarantine import REFUSED
from glance_geo.core.records.record import (
    Context,
    Dot,
    Record,
    Unreadable,
    covers,
    join,
)
from glance_geo.core.topology import incarnation_site, pruned_key

# Whoever sends more must wait: it is asked for again.
_WAITING_BYTES = 64 * 1024 * 1024
_WORDS_MAXIMUM = 10_000


def validate(record: Record) -> None:
    """Check a record that a peer sent, as of now.

    :raises RecordInvalid: it can't be meant
    """
    validation.check_record(record)
    validation.check_revocation(record, time.time_ns() // 1000)


def read_one(encoded: bytes, key: str) -> Record:
    """Return the one record that a peer was asked for.

    :raises PeerMisbehaved: it is another one, or none that can be meant
    """
    with _of_a_peer():
        record = codec.decode(encoded)
        if record.key != key:
            raise errors.RecordInvalid(f'it is not {key}')
        validate(record)
    return record


def take_one(log: SiteRecords, encoded: bytes, key: str) -> bool:
    """Take in the one record that a peer was asked for.

    :returns: whether anything here changed
    :raises PeerMisbehaved: it is another one, or none that can be meant
    """
    with _of_a_peer():
        return log.merge(read_one(encoded, key))


@contextlib.contextmanager
def _of_a_peer() -> Iterator[None]:
    """Blame the peer for a record that is of no use, within."""
    try:
        yield
    except (
        errors.RecordCorrupt,
        errors.RecordTooNew,
        errors.RecordInvalid,
    ) as error:
        raise errors.PeerMisbehaved(
            f'the answer is no record that was asked for: {error}'
        ) from error


class Intake:
    """Takes in what a peer sends, and keeps count of what it did not send.

    What is no record, or can't be meant, is set aside; the rest goes on.

    :param doubtful: says whether a record must wait until ``take_waiting``
    :param check: called with the writes that a record has seen; raises
        RecordInvalid if there are none such
    :ivar changed: how many records changed here
    :ivar unsent: word of the records that the peer could not send, and that
        are not here
    """

    def __init__(
        self,
        log: SiteRecords,
        peer: str,
        doubtful: Callable[[Record], bool] = lambda record: False,
        check: Callable[[Context], None] = lambda seen: None,
    ):
        self._doubtful = doubtful
        self._check = check
        self._waiting: list[bytes] = []
        self._waiting_bytes = 0
        self._claimed: Context = {}
        self._made: Context = {}
        self.changed = 0
        self.unsent: list[Unreadable] = []
        self._log = log
        self._peer = peer
        self._came: Context = {}
        # Up to where the vector may go at most, for some incarnations.
        self._least: Context = {}
        self._blind = False

    def take(
        self,
        frame: bytes,
        wanted: Callable[[Record], bool] = lambda record: True,
    ) -> None:
        """Take in one frame.

        :param wanted: says whether a record is to be stored
        :raises PeerMisbehaved: it is one of far too many
        """
        record = None
        try:
            found = codec.decode_frame(frame)
            if isinstance(found, Unreadable):
                validation.check_unreadable(found)
                self._lacks(found)
                return
            record = found
            validate(record)
            self._check(record.seen)
            if self._doubtful(record):
                self._wait(frame, record)
                return
            self._check_own(record)
            if wanted(record):
                self.changed += self._log.merge(record)
            self._came = join(self._came, record.seen)
        except (
            errors.RecordCorrupt,
            errors.RecordTooNew,
            errors.RecordInvalid,
        ) as error:
            self._refuse(frame, record, str(error))

    def _wait(self, frame: bytes, record: Record) -> None:
        self._claimed = join(self._claimed, record.seen)
        if self._waiting_bytes + len(frame) > _WAITING_BYTES:
            self._hold_all(record)
            return
        self._waiting.append(frame)
        self._waiting_bytes += len(frame)

    def claimed(self, own: str) -> Context:
        """Return up to which write of an incarnation those records have seen
        that wait."""
        return {
            name: number
            for name, number in self._claimed.items()
            if name == own
        }

    def _check_own(self, record: Record) -> None:
        """Refuse what has seen writes that this site is still to make.

        If it had made them, and lost them, it would have another name by now.
        """
        own = self._log.incarnation
        number = record.seen.get(own, 0)
        if number > self._made.get(own, 0):
            self._made = self._log.vector()  # read as seldom as can be
        if number > self._made.get(own, 0):
            raise errors.RecordInvalid(
                f'it has seen write {number} of this site, which was not '
                f'made yet'
            )

    def take_waiting(self) -> None:
        """Take in what had to wait."""
        self._doubtful = lambda record: False
        while self._waiting:
            self.take(self._waiting.pop(0))

    def _lacks(self, word: Unreadable) -> None:
        if word.dot is None or covers(self._log.seen_at(word.key), word.dot):
            return
        if len(self.unsent) >= _WORDS_MAXIMUM:
            raise errors.PeerMisbehaved(
                f'site {self._peer} can not send {len(self.unsent)} records '
                f'at once'
            )
        self.unsent.append(word)
        self._hold(word.dot)

    def _hold(self, dot: Dot) -> None:
        name, counter = dot
        self._least[name] = max(
            0, min(counter - 1, self._least.get(name, counter))
        )

    def _hold_all(self, record: Record) -> None:
        """Count as not seen what a record has, and the one here has not."""
        here = self._log.seen_at(record.key)
        for dot in record.seen.items():
            if not covers(here, dot):
                self._hold(dot)

    def _refuse(self, frame: bytes, record: Record | None, why: str) -> None:
        key = 'not known' if record is None else record.key
        if not self._log.add_to_quarantine(
            REFUSED, key, why, frame, self._peer
        ):
            return  # discarded, or awaited for long enough
        if record is None:
            self._blind = True
        else:
            self._hold_all(record)

    def seen(self, theirs: Context, site: str) -> Context:
        """Return what counts as seen after all frames: the peer's vector,
        less what it did not send or was not stored.

        :param site: this one: of what was written here, only what came
            counts, whatever the peer says
        """
        if self._blind:
            return {}
        seen = {}
        for name, number in theirs.items():
            if name.startswith(f'{site}.') and name != pruned_key(site):
                number = min(vectors.gapless(number), self._came.get(name, 0))
            seen[name] = min(number, self._least.get(name, number))
        for name in map(incarnation_site, self._least):
            # Not all that others have of them is here.
            seen.pop(pruned_key(name), None)
        return seen

    def lacks(self, name: str) -> bool:
        """Say whether something of an incarnation was not stored, or could
        not be sent."""
        return self._blind or name in self._least
