# SPDX-License-Identifier: Apache-2.0
"""Distinguishes a new site from a site whose disk is not mounted.

If the metadata and the chunk store share a disk, its empty mount point looks
like a new node, and uploads to it disappear when the disk is mounted. Only
other sites can tell the difference. A new database is therefore unconfirmed
until a peer shows that it has no earlier writes of this site, or until an
operator accepts the disk.
"""

from collections.abc import Mapping

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend
from glance_geo.core.topology import incarnation_site
from glance_geo.db.records.local_state import LocalStateStore

# The local document, which has content only while the database is unconfirmed.
_DOCUMENT = 'unconfirmed'
# Its content until a peer has responded.
_WAITING = {'known_to': None}


class NewDatabase:
    """The confirmation state of a site's database file."""

    def __init__(self, backend: MetadataBackend, site: str):
        self._backend = backend
        self._site = site
        self._state = LocalStateStore(backend, site)
        # A confirmation is final, so it need not be read again.
        self._is_confirmed = backend.file is None

    def mark_if_empty(self) -> None:
        """Require a confirmation, unless the database has been used before."""
        if self._backend.file and not any(self._backend.entries()):
            self._state.change(_DOCUMENT, lambda _: _WAITING)

    @property
    def refusal(self) -> str:
        """Why the site must not accept images; '' once it is confirmed."""
        document = {} if self._is_confirmed else self._state.get(_DOCUMENT)
        if not document:
            self._is_confirmed = True
            return ''
        if peer := document['known_to']:
            return (
                f'its database is new, but site {peer} has earlier writes of '
                'this site. Is its disk mounted? If the disk was replaced, '
                'run "glance-geo store accept"'
            )
        return (
            'its database is new, and no other site has confirmed yet that '
            'the site is new. Is its disk mounted? To start without the other '
            'sites, run "glance-geo store accept"'
        )

    def check(self) -> None:
        """Raise SiteStale if the database is unconfirmed."""
        if reason := self.refusal:
            raise errors.SiteStale(
                f'site {self._site} rejects writes: {reason}'
            )

    def compare(
        self, seen: Mapping[str, int], local: Mapping[str, int], peer: str
    ) -> None:
        """Confirm the database, unless a peer has writes of an earlier one.

        The first peer that responds decides.

        :param seen: the peer's version vector
        :param local: this site's vector, before it is advanced to ``seen``
        """
        if self.refusal:
            is_known = any(
                number and name not in local
                for name, number in seen.items()
                if incarnation_site(name) == self._site
            )
            verdict = {'known_to': peer} if is_known else {}
            self._state.change(
                _DOCUMENT,
                lambda present: verdict if present == _WAITING else present,
            )

    def accept(self) -> None:
        """Confirm the database on an operator's word. Safe to call again."""
        self._state.change(_DOCUMENT, lambda _: {})
