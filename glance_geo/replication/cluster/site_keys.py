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
    """Report no keys for signing image locations, and no error.

    This is the key provider for a site without a key file.
    """
    return {}, None


def difference(
    own: KeyFingerprints, remote: KeyFingerprints | None
) -> dict[str, Any]:
    """Compare two sites' keys for signing image location URLs.

    :param own: the fingerprints of this site's keys, by key ID
    :param remote: the same for the other site; None gives ``{'unreported':
        True}``
    :returns: lists of key IDs under ``missing`` (only at this site), ``extra``
        (only at the other site) and ``different`` (unequal fingerprints);
        empty if the keys match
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
    """Detects sites that accept different keys for signed image URLs.

    It publishes the fingerprints of this site's location signing keys, and
    compares them with those of the other sites. Operators use the result to
    follow a key rotation.

    :param keys: returns the fingerprints by key ID, and any error from reading
        the key file
    """

    def __init__(self, site: str, records: SiteRecords, keys: Keys):
        self._site = site
        self._records = records
        self._keys = keys

    def announce(self) -> None:
        """Publish the fingerprints of this site's URL signing keys.

        They are written to the site's record if they have changed, so that
        other sites can compare them with their own.
        """
        present = dict(self._keys()[0])
        # No keys means that the file is unreadable, so the published keys may
        # still be correct.
        if present and not self._records.replication.stale_reason:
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
        """Return the status of the keys that sign image location URLs.

        :returns: ``accepted`` (the IDs of this site's keys), ``error`` (from
            reading the key file, or None) and ``mismatches`` (the differences,
            for each site that has other keys)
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
