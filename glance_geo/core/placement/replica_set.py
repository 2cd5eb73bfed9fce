# SPDX-License-Identifier: Apache-2.0
"""Which sites were chosen to hold an image: a record of its own says so, which
the image's home writes, and every site follows. Pure functions."""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Collection, Mapping
from typing import Any

from glance_geo.core.placement.shards import Shard

FIELD = 'decision'
"""The record's field."""


@dataclasses.dataclass(frozen=True)
class ReplicaSet:
    """The sites that should hold an image.

    :ivar why: one sentence for the operator
    :ivar copies: how many were asked for
    :ivar lacking: those for which there was no place
    :ivar each: how many of the sites keep each chunk of the image; 0: each
        site has all of it
    """

    sites: tuple[str, ...]
    why: str
    copies: int = 0
    lacking: int = 0
    each: int = 0

    def share(self, site: str) -> Shard | None:
        """Return what one of the sites keeps; None: all."""
        return Shard(site, self.sites, self.each) if self.each else None

    def replaces(self, before: ReplicaSet | None) -> bool:
        """Say whether this is another decision, and not the same with other
        measurements."""
        return before is None or (
            (self.sites, self.copies, self.lacking, self.each)
            != (before.sites, before.copies, before.lacking, before.each)
        )


def of_document(found: Mapping[str, Any] | None) -> ReplicaSet | None:
    """Return the decision that a record tells; None: it tells none."""
    if not found:
        return None
    return ReplicaSet(
        # Each counts as one copy, also if a peer names it twice.
        tuple(dict.fromkeys(found['sites'])),
        found['why'],
        found.get('copies', 0),
        found.get('lacking', 0),
        found.get('each', 0),
    )


def document(found: ReplicaSet) -> dict[str, Any]:
    """Return a decision as a record tells it."""
    return {**dataclasses.asdict(found), 'sites': list(found.sites)}


def deciding(
    image: str,
    home: str | None,
    sites: Collection[str],
    silent: Collection[str],
) -> str | None:
    """Return the site that decides about an image: its home. While that does
    not answer, or takes part no more, it is another one, which all choose
    alike (rendezvous hashing).

    :param sites: all that take part
    :param silent: those of them that do not answer the one who asks; if they
        are half or more, that one is cut off, and stands in for nobody
    """
    if 2 * len(silent) >= len(sites):
        silent = ()
    if home in sites and home not in silent:
        return home  # so it is for nearly all of thousands of images
    return min(
        (site for site in sites if site not in silent),
        key=lambda site: hashlib.blake2b(
            site.encode(), digest_size=8, key=image.encode()[:64]
        ).digest(),
        default=None,
    )
