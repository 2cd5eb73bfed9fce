# SPDX-License-Identifier: Apache-2.0
"""Records: metadata documents that every site may write and that always merge.

A record maps field names to *siblings*, the values that were written
concurrently. Each sibling is stored under the *dot* (unique ID) of its write.
One causal context, a version vector, lists the writes that the record has
seen. This is the delta CRDT "map of multi-value registers with a shared causal
context" of Almeida, Shoker and Baquero (2018), built on the dotted version
vectors of Preguiça et al. (2010).

A version vector suffices as the context for two reasons. A site's writes to
one record are strictly ordered, by compare-and-set in its metadata backend,
and sites replicate complete records, never single writes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from glance_geo.core.records.observed_time import START_US
from glance_geo.core.roles import Credential, Role
from glance_geo.core.topology import REISSUED, incarnation_site

Dot = tuple[str, int]
"""The unique ID of one write: (site incarnation, counter)."""

Context = dict[str, int]
"""A version vector: the highest counter seen for each site incarnation."""

PENDING = 0
"""Counter of a write that the metadata backend has not numbered yet."""


NO_SITE = 'moved.'
"""Incarnation prefix of synthetic dots, which every site derives identically.
Replication ignores these incarnations.
"""


GONE = 'gone'
"""Entry that identifies a deletion marker. Its value is a hash of the owner.
"""

UNTIL = 'until'
"""Entry of a temporary deletion marker: its expiry time in microseconds since
1970.
"""

REVOKED = 'revoked'
"""Entry of a site record: certificates issued up to this time, in microseconds
since 1970, are revoked. It never decreases, because entries outside the fields
merge by maximum, regardless of the version vector.
"""

KEPT_BY_MARKERS = frozenset((GONE, UNTIL, 'moved_from', 'place', 'replaces'))


class _Removed:
    """Type of the ``REMOVED`` sentinel, with which a write removes a field."""

    def __repr__(self) -> str:
        return 'REMOVED'


REMOVED = _Removed()


@dataclasses.dataclass(frozen=True)
class ValueRemoval:
    """A field change that removes some of the field's concurrent values.

    The other values stay, as if the write had not seen them.

    :ivar dots: IDs of the writes whose values are removed
    """

    dots: frozenset[Dot]


@dataclasses.dataclass(frozen=True)
class Sibling:
    """One of the concurrent values of a record field.

    :ivar hlc: hybrid logical clock reading of the write that set the value
    :ivar data: the value
    """

    hlc: int
    data: Any


Siblings = dict[Dot, Sibling]


@dataclasses.dataclass(frozen=True, order=True)
class Creation:
    """Identifies the creation of a record by its time, its site and a random
    nonce.

    If two sites create the same key, the record with the earlier creation
    keeps it.
    """

    hlc: int
    site: str
    nonce: str


@dataclasses.dataclass(frozen=True, order=True)
class Sealed:
    """A record state in a newer format, which this release cannot read.

    It is stored and forwarded unchanged, and dropped when another state
    includes all of its writes.

    :ivar value: the encoded state
    :ivar version: the format version
    :ivar seen: the items of the state's version vector
    """

    value: bytes
    version: int
    seen: tuple[tuple[str, int], ...]

    @property
    def context(self) -> Context:
        """Version vector of the writes in this newer-format copy of a
        record.
        """
        return dict(self.seen)


@dataclasses.dataclass(frozen=True, eq=False)
class SignedVersion:
    """The state of a record that one site signed after writing to it.

    Versions compare by identity. See ``core.records.versions``.

    :ivar for_home, endorsed: set only by release 0.9.0, which signed them
    """

    state: Record
    for_home: bool
    endorsed: Context
    signer: Credential
    signature: bytes

    @property
    def is_core(self) -> bool:
        """Whether a core site signed the version."""
        return self.signer.role is Role.CORE


class DeletionReceipt(NamedTuple):
    """One site's own account of a deletion. See ``core.records.trash``.

    :ivar at_us: when the deletion arrived, in microseconds since 1970
    :ivar site: the site that deleted the record
    :ivar was_live: this site had the record before the deletion arrived
    :ivar is_purged: an operator has removed the image from the trash
    :ivar observed_us: the count of observed time at the arrival, from which
        the trash period runs
    """

    at_us: int
    site: str
    was_live: bool
    is_purged: bool = False
    observed_us: int = START_US


@dataclasses.dataclass
class Record:
    """One replicated metadata document, such as an image or a task.

    :ivar kind: type of the record, such as ``image``, ``namespace`` or
        ``site``
    :ivar id: unique within the kind
    :ivar creation: identifies the record's creation; None for kinds whose keys
        cannot collide
    :ivar context: version vector of the writes that ``fields`` reflects
    :ivar fields: the concurrent values of each field, by the ID of their write
    :ivar extra: top-level entries outside the fields, including unknown ones
        from newer releases
    :ivar sealed: states in a newer format that this release cannot read,
        sorted
    :ivar versions: the signed states from which the record was computed,
        apart from later local writes; not compared, because they can differ
        between sites that have equal records
    :ivar receipt: set for a deleted image or namespace; neither compared nor
        sent to other sites
    """

    kind: str
    id: str
    creation: Creation | None = None
    context: Context = dataclasses.field(default_factory=dict)
    fields: dict[str, Siblings] = dataclasses.field(default_factory=dict)
    extra: dict[str, Any] = dataclasses.field(default_factory=dict)
    sealed: tuple[Sealed, ...] = ()
    versions: tuple[SignedVersion, ...] = dataclasses.field(
        default=(), compare=False, repr=False
    )
    receipt: DeletionReceipt | None = dataclasses.field(
        default=None, compare=False, repr=False
    )

    @property
    def content(self) -> Record:
        """The part of the record that signatures and digests cover."""
        return Record(
            self.kind,
            self.id,
            self.creation,
            self.context,
            self.fields,
            self.extra,
            self.sealed,
        )

    @property
    def seen(self) -> Context:
        """Version vector of all writes that this record includes.

        Writes stored in a newer format, which this release cannot read, are
        counted. Synthetic writes that belong to no site are not.
        """
        seen = dict(self.context)
        for part in self.sealed:
            seen = join(seen, part.context)
        return {
            name: counter
            for name, counter in seen.items()
            if not name.startswith(NO_SITE)
        }

    @property
    def key(self) -> str:
        """The record's unique key, ``<kind>/<id>``."""
        return f'{self.kind}/{self.id}'

    @property
    def is_marker(self) -> bool:
        """Whether this is a deletion marker, the minimal remainder of a
        deleted record.
        """
        return GONE in self.extra

    def copy(self) -> Record:
        """Return a copy whose dictionaries can be modified without affecting
        this record.

        The field values themselves are shared.
        """
        return dataclasses.replace(
            self,
            context=dict(self.context),
            fields={name: dict(s) for name, s in self.fields.items()},
            extra=dict(self.extra),
        )

    def with_fields(self, changed: Mapping[str, Siblings]) -> Record:
        """Return a shallow copy in which some fields have other values.

        :param changed: by field name; no values remove the field
        """
        united = {**self.fields, **changed}
        return dataclasses.replace(
            self, fields={name: s for name, s in united.items() if s}
        )


@dataclasses.dataclass(frozen=True)
class Unreadable:
    """Placeholder for a record that a site has but cannot read or send.

    It prevents the record from being mistaken for an absent one.

    :ivar reason: explanation for the operator
    :ivar dot: ID of a write in the record, if known; a site that lacks this
        write must not count it as received
    """

    key: str
    reason: str
    dot: Dot | None = None


class Unavailable(Unreadable):
    """Placeholder for a record that the metadata backend cannot return now.

    The record may not exist. A later read can succeed.
    """


def is_anonymous(dot: Dot) -> bool:
    """Return True for a synthetic dot that stands for no site's write."""
    return dot[0].startswith(NO_SITE) and not dot[0].startswith(REISSUED)


def covers(context: Mapping[str, int], dot: Dot) -> bool:
    """Return True if a version vector includes the write that ``dot``
    identifies.
    """
    return dot[1] <= context.get(dot[0], -1)


def join(a: Mapping[str, int], b: Mapping[str, int]) -> Context:
    """Merge two version vectors by taking the maximum of each entry."""
    return {
        site: max(a.get(site, 0), b.get(site, 0))
        for site in sorted(a.keys() | b.keys())
    }


def write(
    record: Record,
    incarnation: str,
    hlc: int,
    changes: Mapping[str, Any],
    counter: int = PENDING,
) -> Record:
    """Return a copy of a record with one local write applied.

    The write replaces all concurrent values of the fields that it changes.
    Other fields are untouched.

    :param incarnation: the writer ID that the local site currently uses
    :param hlc: hybrid logical clock reading of the write
    :param changes: for each field, the new value, ``REMOVED`` or a
        ``ValueRemoval``
    :param counter: sequence number of the write; with ``PENDING``, the
        metadata backend assigns it atomically when it stores the record
    """
    after = record.copy()
    for name, data in changes.items():
        if isinstance(data, ValueRemoval):
            remaining = {
                dot: value
                for dot, value in after.fields.pop(name, {}).items()
                if dot not in data.dots
            }
            if remaining:
                after.fields[name] = remaining
        elif data is REMOVED:
            after.fields.pop(name, None)
        else:
            after.fields[name] = {(incarnation, counter): Sibling(hlc, data)}
    after.context[incarnation] = (
        PENDING
        if counter == PENDING
        else max(counter, after.context.get(incarnation, 0))
    )
    return after


def assign_counter(record: Record, incarnation: str, counter: int) -> Record:
    """Assign a sequence number to a record's latest local write, in place.

    A write has only a placeholder number until the metadata backend stores it.

    :param incarnation: the local site's writer ID, under which the write was
        made
    :param counter: the sequence number that the backend assigned
    :returns: the same record
    """
    pending = (incarnation, PENDING)
    for siblings in record.fields.values():
        if pending in siblings:
            siblings[(incarnation, counter)] = siblings.pop(pending)
    record.context[incarnation] = counter
    return record


def renumber(record: Record, old: str, above: int, new: str) -> Record | None:
    """Give new write IDs to values whose IDs a rollback made ambiguous.

    A write ID consists of a writer ID and a counter. After a site's database
    is rolled back, one counter may have been used for two different writes.
    The record's version vector must not cover such a counter, because the
    record has seen only one of the writes.

    Each call moves one value per field to a new write, which is numbered when
    it is stored. Repeat the call until it returns None.

    :param old: writer ID whose counters were reused
    :param above: last counter of that writer that is unambiguous
    :param new: writer ID for the new write
    :returns: an updated copy of the record, or None if nothing is left to do
    """
    if record.context.get(old, 0) <= above:
        return None
    after = record.copy()
    after.versions = tuple(
        version
        for version in record.versions
        if version.state.context.get(old, 0) <= above
        or version.signer.site != incarnation_site(old)
    )
    more = False
    for siblings in after.fields.values():
        ambiguous = sorted(
            dot for dot in siblings if dot[0] == old and dot[1] > above
        )
        if ambiguous:
            siblings[(new, PENDING)] = siblings.pop(ambiguous[0])
            more = more or len(ambiguous) > 1
    if not more:
        after.context[old] = above
        if not above:
            del after.context[old]
    after.context[new] = PENDING
    return after


def includes(a: Mapping[str, int], b: Mapping[str, int]) -> bool:
    """Return True if version vector ``a`` includes every write that ``b``
    includes.
    """
    return all(counter <= a.get(site, -1) for site, counter in b.items())


def _merge_sealed(
    parts: Iterable[Sealed], context: Context
) -> tuple[Sealed, ...]:
    """Merge sealed states, dropping those that another state includes."""
    states = sorted(set(parts))
    return tuple(
        part
        for part in states
        if not includes(context, part.context)
        and not any(
            includes(other.context, part.context)
            and (not includes(part.context, other.context) or other < part)
            for other in states
            if other is not part
        )
    )


def _merge_field(
    a: Siblings, a_context: Context, b: Siblings, b_context: Context
) -> Siblings:
    merged = {
        dot: value
        for dot, value in a.items()
        if dot in b or not covers(b_context, dot)
    }
    # An existing value is kept, so that a peer cannot replace it by reusing
    # its dot.
    merged.update(
        (dot, value)
        for dot, value in b.items()
        if dot not in a and not covers(a_context, dot)
    )
    return dict(sorted(merged.items()))


def join_extra(a: Mapping[str, Any], b: Mapping[str, Any]) -> dict[str, Any]:
    """Merge the auxiliary data of two copies of one metadata record.

    Auxiliary data (``Record.extra``) is stored beside the record's fields, and
    includes unknown entries from newer releases. The result has the keys of
    both copies. Of two different values, the one with the greater ``repr``
    wins, so that all sites get the same result.
    """
    # Unknown entries cannot be compared by meaning. Comparing their text is
    # arbitrary, but gives the same result at every site.
    return {
        name: max((side[name] for side in (a, b) if name in side), key=repr)
        for name in sorted(a.keys() | b.keys())
    }


def merge(a: Record, b: Record) -> Record:
    """Merge two states of one record, which have the same key and creation.

    The merge is commutative, associative and idempotent. A value is kept
    unless the other state has seen its write and no longer contains it. If
    either state is a deletion marker, the result is a deletion marker.
    """
    if a.is_marker or b.is_marker:
        return Record(
            a.kind,
            a.id,
            a.creation,
            extra={
                name: entry
                for name, entry in join_extra(a.extra, b.extra).items()
                if name in KEPT_BY_MARKERS
            },
        )
    fields = {}
    for name in sorted(a.fields.keys() | b.fields.keys()):
        siblings = _merge_field(
            a.fields.get(name, {}),
            a.context,
            b.fields.get(name, {}),
            b.context,
        )
        if siblings:
            fields[name] = siblings
    context = join(a.context, b.context)
    return Record(
        a.kind,
        a.id,
        a.creation,
        context,
        fields,
        join_extra(a.extra, b.extra),
        _merge_sealed((*a.sealed, *b.sealed), context),
    )


def merge_all(states: Iterable[Record]) -> Record:
    """Merge one or more states of the same record into one.

    States are merged in pairs, because a merge costs the size of both inputs
    and a peer may send thousands of states.
    """
    rest = list(states)
    while len(rest) > 1:
        last = rest[-1:] if len(rest) % 2 else []
        rest = [*map(merge, rest[::2], rest[1::2]), *last]
    return rest[0]
