# SPDX-License-Identifier: Apache-2.0
"""Sites sign how many writes they have made. That is passed on with the
writes, so that nobody needs to ask a site itself whether it made them."""

import threading
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.records import fields
from glance_geo.core.topology import incarnation_order, incarnation_site
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.signing import Signed, Signer
from glance_geo.replication.rpc import framing

MARK = b'\xff'
"""Begins a frame with an attestation, in the place of a record's version."""


class Latest(NamedTuple):
    """The last write of a site, as it says itself."""

    incarnation: str
    number: int


class _Kept(NamedTuple):
    latest: Latest
    frame: bytes


class Attestations:
    """What sites have signed, as far as it came here. Safe for several
    threads.

    :param site: this one
    :param check: called with the certificate of who signed; raises
        PeerRefused where it does not count any more
    :ivar signer: returns what signs for this site; None: nothing does, and
        what others signed is not taken either
    """

    def __init__(
        self,
        site: str,
        check: Callable[[Certificate], object] = lambda its: None,
    ):
        self.signer: Callable[[], Signer | None] = lambda: None
        self._site = site
        self._check = check
        self._lock = threading.Lock()
        self._kept: dict[str, _Kept] = {}
        self._own: tuple[Latest, Signer, bytes] | None = None

    def of(self, site: str) -> Latest | None:
        """Return the last write of a site that it signed for; None: none is
        known here."""
        kept = self._kept.get(site)
        return None if kept is None else kept.latest

    # -- telling ----------------------------------------------------------
    def own(self, latest: Latest) -> bytes | None:
        """Return a frame by which this site says what it wrote last; None:
        it signs nothing."""
        signer, own = self.signer(), self._own
        if signer is None:
            return None
        if own is None or own[:2] != (latest, signer):
            signed = signer.sign(_text(latest))
            if signed is None:
                return None
            frame = MARK + framing.pack([*latest, *signed])
            self._own = own = latest, signer, frame
        return own[-1]

    def frames(
        self, own: str, mine: Mapping[str, int], than: Mapping[str, int]
    ) -> Iterator[bytes]:
        """Yield what shows another site that there are the writes that it
        lacks.

        :param own: the incarnation under which this site writes
        :param mine: the vector that it is told
        :param than: the one that it has
        """
        if mine == than:
            return
        differing = dict(mine).items() - dict(than).items()
        for site in sorted({incarnation_site(name) for name, _ in differing}):
            if site == self._site:
                frame = self.own(Latest(own, mine.get(own, 0)))
            else:
                frame = kept.frame if (kept := self._kept.get(site)) else None
            if frame is not None:
                yield frame

    # -- hearing ----------------------------------------------------------
    def take(self, frame: bytes) -> None:
        """Keep an attestation that somebody brings, if it is new, and of the
        site that it is about.

        :raises PeerMisbehaved: it is malformed
        """
        latest, signed = _parsed(frame)
        site = incarnation_site(latest.incarnation)
        signer = self.signer()
        if (
            signer is None
            or site == self._site
            or not _is_newer(latest, self.of(site))
        ):
            return
        try:
            its = signer.verify(_text(latest), signed)
            if its.site != site:
                return
            self._check(its)
        except errors.PeerRefused:
            # Who brings it may trust an authority that this site does not.
            return
        with self._lock:
            if _is_newer(latest, self.of(site)):
                self._kept[site] = _Kept(latest, frame)


def _text(latest: Latest) -> bytes:
    return b'wrote\0' + framing.pack([*latest])


def _parsed(frame: bytes) -> tuple[Latest, Signed]:
    found = framing.unpack(frame[len(MARK) :])
    if not (
        isinstance(found, list)
        and len(found) == 4
        and fields.is_name(found[0])
        and fields.is_count(found[1])
        and all(isinstance(each, bytes) for each in found[2:])
    ):
        raise errors.PeerMisbehaved('what a site signed is malformed')
    return Latest(*found[:2]), Signed(*found[2:])


def _is_newer(latest: Latest, than: Latest | None) -> bool:
    """Say whether a site said something later than something else."""
    if than is None:
        return True
    if latest.incarnation == than.incarnation:
        return latest.number > than.number
    return (incarnation_order(latest.incarnation) or 0) >= (
        incarnation_order(than.incarnation) or 0
    )
