# SPDX-License-Identifier: Apache-2.0
"""Resolves key collisions: independent creations of a record with the same
key.

A disconnected site may create an image or namespace with an ID or name that
another site also uses, or may reuse the key of a deleted record. The earlier
creation keeps the key, and the others are displaced to derived keys. Every
site computes the same outcome without exchanging messages.

Each record carries its *lineage*: the creations of the records that it
replaced, oldest first, followed by its own. All creations of a key therefore
form a tree. Among the children of one creation (and among the roots), the
earliest inherits the key of its parent. Each of the others starts a new
*place*, under a key derived from its creation, which its own successors
inherit. A total order decides which of two lineages keeps a key, and the loser
moves to its next derived key. As in the deferred acceptance algorithm (McVitie
and Wilson, 1971), the outcome does not depend on the order in which records
arrive.
"""

import itertools
import uuid
from collections.abc import Callable
from typing import Any

from glance_geo.core.records.record import (
    NO_SITE,
    Creation,
    Record,
    Sibling,
    merge,
)

USER_KEYED_KINDS = ('image', 'namespace')
"""Record kinds whose keys are chosen by users, so that two sites may create
the same key.
"""

REPLACES = 'replaces'
"""Entry of a record that reuses the key of a deleted record: the creations
that it permanently replaces, oldest first.
"""

MOVED_FROM = 'moved_from'
"""Entry of a displaced record: the ID with which it was created."""

PLACE = 'place'
"""Entry of a displaced record: the nonce of the creation from which its key is
derived, and the number of the attempt that produced the key.
"""

FROM_FILE = Creation(0, 'metadefs', 'metadefs')
"""The creation of every namespace that a core site loads from a file."""

ISOLATED_OFFSET = 1 << 62
"""Added to the creation time at a site that has peers but has not yet
contacted any. Such a creation loses against those of connected sites,
regardless of the clocks.
"""

_DERIVED = uuid.UUID('b4e0c7a1-63b8-5d0a-9a52-6c6a0f1d7e11')
_NAME_MAXIMUM = 80
_MAX_LINEAGE_LENGTH = 32
"""Number of replaced creations that are kept even after every site has seen
them.
"""


def creation_hlc(creation: Creation) -> int:
    """Return the hybrid clock reading at which a record was created.

    A site that has not yet contacted any peer adds a large offset to its
    creation times, so that its records lose if another site creates the same
    key. The result excludes this offset.
    """
    return creation.hlc & ~ISOLATED_OFFSET


def lineage_of(record: Record) -> list[Creation]:
    """Return the history of a record's key, oldest creation first.

    The key of a deleted record can be reused. The list has one ``Creation``
    (time, site and nonce) for each deleted record that this record replaced,
    followed by the record's own, which must not be None.
    """
    assert record.creation is not None
    # A replaced creation may be given by its nonce alone.
    return [
        *(
            Creation(0, '', entry)
            if isinstance(entry, str)
            else Creation(*entry)
            for entry in record.extra.get(REPLACES, ())
        ),
        record.creation,
    ]


def replacement_entries(
    present: Record | None, is_stable: Callable[[Record], bool]
) -> dict[str, Any]:
    """Return the metadata that marks a new record as reusing a deleted key.

    The metadata lists the earlier records with this key, so that other sites
    treat the new record as their successor and not as a conflicting creation.

    :param present: the deleted record that now has the key, or None
    :param is_stable: returns True if every site has received a record; a long
        list of earlier records is then truncated
    :returns: entries for the new record's ``extra`` dictionary; empty if no
        record is replaced
    """
    if present is None or present.creation is None:
        return {}
    replaced = lineage_of(present)
    if len(replaced) > _MAX_LINEAGE_LENGTH and is_stable(present):
        replaced = replaced[-1:]
    # The new record inherits the place of the record that it replaces.
    place = {
        name: present.extra[name]
        for name in (MOVED_FROM, PLACE)
        if name in present.extra
    }
    return {
        **place,
        REPLACES: [
            [creation.hlc, creation.site, creation.nonce]
            for creation in replaced
        ],
    }


def _find_fork(
    a: Record, b: Record
) -> tuple[Creation | None, Creation | None]:
    """Return the first creations in which the lineages of two records differ.

    The result is None for a lineage that is a prefix of the other.
    """
    lineage_a, lineage_b = lineage_of(a), lineage_of(b)
    # A truncated lineage starts at the oldest creation that is still known.
    for truncated, full in ((lineage_a, lineage_b), (lineage_b, lineage_a)):
        nonces = [creation.nonce for creation in full]
        if truncated[0].nonce in nonces:
            del full[: nonces.index(truncated[0].nonce)]
    for creation_a, creation_b in itertools.zip_longest(lineage_a, lineage_b):
        if (
            creation_a is None
            or creation_b is None
            or creation_a.nonce != creation_b.nonce
        ):
            return creation_a, creation_b
    return None, None


def _keeps_key(a: Record, b: Record) -> bool:
    """Return True if ``a`` keeps the key for which both records compete.

    The order is total. A record that was displaced to the key wins over one
    created there, because no user had a reason to choose a derived key. Next,
    a successor wins over the record that it replaced. Otherwise the earlier
    creation wins.
    """
    moved = [MOVED_FROM in side.extra for side in (a, b)]
    if moved[0] != moved[1]:
        return moved[0]
    creation_a, creation_b = _find_fork(a, b)
    return creation_b is None or (
        creation_a is not None and creation_a < creation_b
    )


def displace(loser: Record, fork: Creation | None = None) -> Record:
    """Return a renamed copy of a record that lost a key collision.

    If two sites independently create the same image ID or namespace name, only
    one record keeps it. A losing image becomes private and gets an ID derived
    from its old ID and its creation. A losing namespace gets the name of its
    creating site appended.

    Renaming commutes with merging, because the same data is added to every
    state of the record. In particular, ``private`` is added as a concurrent
    visibility value that belongs to no site. It wins as the narrowest value,
    and the next write replaces it.

    :param fork: if the key was deleted and reused, the first creation in which
        the loser's history differs from the winner's; defaults to the loser's
        own creation
    """
    assert loser.creation is not None
    moved = loser.content.copy()
    origin = loser.extra.get(MOVED_FROM, loser.id)
    head, attempt = _next_place(loser, fork or loser.creation)
    # Skip the key that was just lost and the original key. Creations of one
    # site share their first derived key.
    while _derive_key(loser.kind, origin, head, attempt) in (loser.id, origin):
        attempt += 1
    moved.extra[MOVED_FROM] = origin
    moved.extra[PLACE] = [head.nonce, attempt]
    moved.id = _derive_key(loser.kind, origin, head, attempt)
    if loser.kind != 'image':
        return moved
    if loser.is_marker:
        return moved
    dot = (f'{NO_SITE}{loser.creation.nonce}', 1)
    moved.context[dot[0]] = dot[1]
    moved.fields.setdefault('visibility', {})[dot] = Sibling(
        creation_hlc(loser.creation), 'private'
    )
    return moved


def _next_place(loser: Record, fork: Creation) -> tuple[Creation, int]:
    """Return the creation and attempt number from which the next key is
    derived.

    Neither ever decreases, which guarantees that displacement terminates.
    """
    lineage = lineage_of(loser)
    nonces = [creation.nonce for creation in lineage]
    present, attempt = loser.extra.get(PLACE, (None, 0))
    if present in nonces and nonces.index(fork.nonce) <= nonces.index(present):
        # The entire place loses its key to an unrelated record, so try its
        # next key.
        return lineage[nonces.index(present)], attempt + 1
    return fork, 1


def _derive_key(
    kind: str, origin: str, creation: Creation, attempt: int
) -> str:
    """Derive a key for a displaced creation.

    A namespace's first key is ``NAME@SITE``, if that is short enough. All
    other keys are unique to the creation.
    """
    if kind == 'image':
        attempt_suffix = '' if attempt == 1 else f'/{attempt}'
        return str(
            uuid.uuid5(
                _DERIVED,
                f'{origin}/{creation.site}/{creation.nonce}{attempt_suffix}',
            )
        )
    suffix = f'@{creation.site}'
    if attempt > 1 or len(origin + suffix) > _NAME_MAXIMUM:
        suffix += f'.{creation.nonce}' + (f'.{attempt}' if attempt > 2 else '')
    return origin[: max(0, _NAME_MAXIMUM - len(suffix))] + suffix


def reconcile(local: Record | None, incoming: Record) -> list[Record]:
    """Merge an incoming record with the local record that has the same key.

    :returns: the record that keeps the key. If the two were created
        independently, a second item is the loser under its new key, which the
        caller must reconcile with any record stored there.
    """
    if local is None:
        return [incoming]
    if local.creation == incoming.creation:
        return [merge(local, incoming)]
    if local.creation is None or incoming.creation is None:
        return [merge(local, incoming)]
    first, second = (
        (local, incoming) if _keeps_key(local, incoming) else (incoming, local)
    )
    _, fork = _find_fork(first, second)
    if fork is None:
        return [first]  # the second record was replaced by the first
    return [first, displace(second, fork)]


Reconciler = Callable[[Record | None, Record], list[Record]]
"""A function with the contract of ``reconcile``."""


def resolve(
    incoming: Record,
    present: Callable[[str], Record | None],
    reconciler: Reconciler = reconcile,
) -> dict[str, Record]:
    """Merge a record from a peer, and resolve any key collisions.

    If two sites independently created the same key, one record is moved to a
    new key, where it may collide again.

    :param present: returns the stored record for a key, or None; called once
        per key
    :returns: the resulting record for each affected key, in the order in which
        they must be stored. A moved record comes before the record that takes
        its old key, so that a crash in between loses nothing.
    """
    after: dict[str, Record | None] = {}
    moving = [incoming]
    while moving:
        record = moving.pop()
        if record.key not in after:
            after[record.key] = present(record.key)
        # A displaced record may return to a key that was reassigned earlier in
        # this loop.
        after[record.key], *losers = reconciler(after[record.key], record)
        moving += losers
    return {
        key: stored
        for key, stored in reversed(after.items())
        if stored is not None
    }
