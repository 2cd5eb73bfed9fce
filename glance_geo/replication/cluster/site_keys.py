# SPDX-License-Identifier: Apache-2.0
"""Which location keys each site accepts: every site says so in its record.

Nothing waits for it. It tells an operator who changes the keys how far that
is: as long as one site accepts a key that was stolen, whoever has it can set
locations there.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster import membership

FIELD = 'location_keys'

Prints = Mapping[str, str]
"""Key id -> fingerprint."""

Keys = Callable[[], tuple[Prints, str | None]]
"""Returns what this site accepts now, the key that signs first, and what is
wrong with its file."""


def no_keys() -> tuple[Prints, str | None]:
    return {}, None


def difference(own: Prints, theirs: Prints | None) -> dict[str, Any]:
    """Return how a site's keys differ from this one's; empty: in nothing.

    :param theirs: None: the site has not reported its keys
    """
    if theirs is None:
        return {'unreported': True}
    found = {
        'missing': sorted(own.keys() - theirs.keys()),
        'extra': sorted(theirs.keys() - own.keys()),
        'different': sorted(
            name
            for name in own.keys() & theirs.keys()
            if own[name] != theirs[name]
        ),
    }
    return {how: names for how, names in found.items() if names}


class SiteKeys:
    """Says which keys this site accepts, and knows what others say."""

    def __init__(self, site: str, log: SiteRecords, keys: Keys):
        self._site = site
        self._log = log
        self._keys = keys

    def announce(self) -> None:
        """Write what this site accepts, if that is news."""
        present = dict(self._keys()[0])
        # Without any, the file can't be read: what was said may be true.
        if present and not self._log.stale_reason:
            self._log.update(
                'site',
                self._site,
                lambda record: (
                    None
                    if record and resolved_values(record).get(FIELD) == present
                    else {FIELD: present}
                ),
            )

    def status(self) -> dict[str, Any]:
        """Return this site's keys, and how those of others differ."""
        own, error = self._keys()
        differ = {
            record.id: difference(own, resolved_values(record).get(FIELD))
            for record in self._log.list('site')
            if record.id != self._site and not membership.retired(record)
        }
        return {
            'accepted': list(own),
            'error': error,
            'mismatches': {
                site: how for site, how in sorted(differ.items()) if how
            },
        }
