# SPDX-License-Identifier: Apache-2.0
"""Records that a site set aside, for people to look at."""

import dataclasses

REFUSED = 'refused'
"""A peer sent the record, and it was refused."""
DAMAGED = 'damaged'
"""The record was here and could not be read, until a readable one took its
place."""
DROPPED = 'dropped'
"""The record was here, and is deleted for good elsewhere."""

TAKEN = 'taken out'
"""The values made a record too large, and were taken out of it."""


@dataclasses.dataclass(frozen=True)
class QuarantineEntry:
    """Something that was set aside.

    :ivar id: by which people name it
    :ivar what: ``REFUSED``, ``DAMAGED``, ``DROPPED`` or ``TAKEN``
    :ivar peer: the site from which it came; None: it was here
    :ivar key: the record's, as far as that is known
    :ivar at: in ms since 1970
    :ivar value: as it was stored or sent; None: too long to be kept
    """

    id: str
    what: str
    peer: str | None
    key: str
    why: str
    at: int
    value: bytes | None
