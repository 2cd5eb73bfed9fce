# SPDX-License-Identifier: Apache-2.0
"""Invited sites: each comes once, with the certificate of its token, and gets
the one with which it takes part.

What it gets waits beside the site's records, for any of its nodes to give out.
It is sealed: only the token opens it. It goes once the site has it, or when
another one is invited after it has ended.
"""

import time
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import REVOKED, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster import admission, membership
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.pki.certificates import Certificate

CALL = '/v1/join'
"""What a site asks for its keys that was invited."""
NOTE = 'invitations'
"""The note of what waits: site -> ``issued``, when the certificate of its
token was, which tells one token from another; ``ends``, when the token does,
both in microseconds since 1970; and ``sealed``, what it gets."""


def check_new(log: SiteRecords, site: str) -> None:
    """Check that no site has a name yet, as far as is known here.

    :raises PeerRefused: one has
    """
    record = log.get('site', site)
    if record is None:
        return
    if membership.retired(record):
        raise errors.PeerRefused(
            f'there was a site {site}, which was retired: use another name, '
            f'or take that one back with "glance-geo site admit {site}"'
        )
    if resolved_values(record).get('site'):
        raise errors.PeerRefused(
            f'there is a site {site} already: use another name'
        )


def _check_unused(record: Record | None, its: Certificate) -> None:
    """Check that nobody joined with a token, or with another one since."""
    if its.issued <= membership.revoked(record):
        raise errors.PeerRefused(
            f'this token of site {its.site} was used already, or another one '
            f'was. If you did not use it, somebody else has: retire site '
            f'{its.site}. "glance-geo site invite" makes another token'
        )


class Invitations:
    """The invitations of one site. Safe for several threads, and nodes."""

    def __init__(self, site: str, log: SiteRecords, admission: Admission):
        self._site = site
        self._log = log
        self._admission = admission

    def offer(self, document: dict[str, Any]) -> dict[str, Any]:
        """Expect a site, instead of whoever was invited under its name
        before.

        :param document: ``site``, and what ``NOTE`` has of it
        :raises PeerRefused: there is one of that name
        """
        site = document['site']
        check_new(self._log, site)
        now_us = time.time_ns() // 1000
        self._log.local_state.change(
            NOTE,
            lambda present: {
                **{
                    name: its
                    for name, its in present.items()
                    if its['ends'] > now_us
                },
                site: {
                    name: document[name]
                    for name in ('issued', 'ends', 'sealed')
                },
            },
        )
        return {}

    def take(self, caller: Certificate) -> dict[str, Any]:
        """Let a site in that was invited; return what its token opens. Not
        repeatable.

        :param caller: the certificate of its token
        :raises PeerRefused: it was not invited, or came already
        :raises EngineUnavailable: it may try again
        """
        site = caller.site
        _check_unused(self._log.get('site', site), caller)
        found = self._log.local_state.get(NOTE).get(site)
        if found is None or found['issued'] != caller.issued:
            raise errors.PeerRefused(
                f'site {self._site} does not expect site {site} with this '
                f'token: a newer one took its place. "glance-geo site invite" '
                f'makes another'
            )
        if found['ends'] <= time.time_ns() // 1000:
            raise errors.PeerRefused(
                f'the token of site {site} has ended; "glance-geo site '
                f'invite" makes another'
            )
        check_new(self._log, site)

        def spend(present: Record | None) -> dict[str, Any]:
            # Another node of this site may have let somebody in meanwhile.
            _check_unused(present, caller)
            return {}

        # The token counts nowhere from now on.
        self._log.update('site', site, spend, extra={REVOKED: caller.issued})
        admission.name(self._log, self._site, site)
        self._admission.look()
        self._log.local_state.change(
            NOTE,
            lambda present: {
                name: its for name, its in present.items() if name != site
            },
        )
        return {'sealed': found['sealed']}
