# SPDX-License-Identifier: Apache-2.0
"""Quarantine entries: records that a site keeps for an operator to inspect."""

import dataclasses

REFUSED = 'refused'
"""A record from a peer failed validation."""
UNAUTHORIZED = 'unauthorized'
"""A record from a peer was unsigned or forged, or had a forbidden change."""
FROM_PEERS = (REFUSED, UNAUTHORIZED)
DAMAGED = 'damaged'
"""A local record was unreadable, and a readable copy has replaced it."""
DROPPED = 'dropped'
"""A local record was dropped because another site had permanently deleted it.
"""
UNDONE = 'undone'
"""A concurrent change forbids a change at this edge site. The entry has the
fields that were undone, and is also listed as a conflict.
"""
PRUNED = 'pruned'
"""Values were removed from a record because they made it too large."""


@dataclasses.dataclass(frozen=True)
class QuarantineEntry:
    """An invalid, damaged or dropped record that is kept for an operator to
    inspect.

    :ivar id: identifies the entry in the ``quarantine`` commands
    :ivar kind: one of the constants in this module, such as ``REFUSED``
    :ivar peer: site that sent the record, or None for a local record
    :ivar key: key of the record, as far as it is known
    :ivar reason: explanation for the operator
    :ivar at: time of the quarantine, in ms since 1970
    :ivar value: the bytes as stored or received, or None if they were too
        large to keep
    """

    id: str
    kind: str
    peer: str | None
    key: str
    reason: str
    at: int
    value: bytes | None
