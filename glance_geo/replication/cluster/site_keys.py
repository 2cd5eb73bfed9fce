# SPDX-License-Identifier: Apache-2.0
"""Publishes and compares the keys with which each site verifies signed image
locations.

The result is informational, and shows an operator the progress of a key
rotation. While any site accepts a stolen key, the thief can set image
locations at that site.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster import membership

FIELD = 'location_keys'

KeyFingerprints = Mapping[str, str]
"""Maps a key ID to the key's fingerprint."""

Keys = Callable[[], tuple[KeyFingerprints, str | None]]
"""Returns the keys that this site accepts (the signing key first), and the
error from reading the key file, if any.
"""


def no_keys() -> tuple[KeyFingerprints, str | None]:
    """Return an empty set of location keys and no error, for a site without a
    key file.
    """
    return {}, None


def difference(
    own: KeyFingerprints, remote: KeyFingerprints | None
) -> dict[str, Any]:
    """Compare another site's location key fingerprints with this site's.

    :param remote: the other site's keys; None gives ``{'unreported': True}``
    :returns: key IDs under ``missing``, ``extra`` and ``different``; empty if
        the keys match
    """
    if remote is None:
        return {'unreported': True}
    differences = {
        'missing': sorted(own.keys() - remote.keys()),
        'extra': sorted(remote.keys() - own.keys()),
        'different': sorted(
            name
            for name in own.keys() & remote.keys()
            if own[name] != remote[name]
        ),
    }
    return {kind: names for kind, names in differences.items() if names}


class SiteKeys:
    """Publishes the fingerprints of the location signing keys that this site
    accepts, and compares them with other sites'.
    """

    def __init__(self, site: str, records: SiteRecords, keys: Keys):
        self._site = site
        self._records = records
        self._keys = keys

    def announce(self) -> None:
        """Write this site's location key fingerprints to its record if they
        have changed.
        """
        present = dict(self._keys()[0])
        # No keys means that the file is unreadable, so the published keys may
        # still be correct.
        if present and not self._records.stale_reason:
            self._records.update(
                'site',
                self._site,
                lambda record: (
                    None
                    if record and resolved_values(record).get(FIELD) == present
                    else {FIELD: present}
                ),
            )

    def status(self) -> dict[str, Any]:
        """Return the ``accepted`` key IDs, the key file's ``error``, and the
        ``mismatches`` with each other site.
        """
        own, error = self._keys()
        differences = {
            record.id: difference(own, resolved_values(record).get(FIELD))
            for record in self._records.list('site')
            if record.id != self._site and not membership.retired(record)
        }
        return {
            'accepted': list(own),
            'error': error,
            'mismatches': {
                site: mismatch
                for site, mismatch in sorted(differences.items())
                if mismatch
            },
        }
