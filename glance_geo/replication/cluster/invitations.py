# SPDX-License-Identifier: Apache-2.0
"""Invitations: a new site redeems a one-time token for its member certificate.

The credentials are kept in the inviting site's local state, so any of its
nodes can hand them out. They are encrypted, and only the token can decrypt
them. They are deleted when redeemed, or by the next invitation after they have
expired.
"""

from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import REVOKED, Record
from glance_geo.core.site_info import SiteInfo
from glance_geo.replication.cluster import admission, membership
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.local_messages import InviteRequest
from glance_geo.replication.rpc.messages import Empty

STATE_KEY = 'invitations'
"""Local state key of the pending invitations, a mapping by site name.

Each has ``issued`` (issue time of the token's certificate, which identifies
the token) and ``ends`` (expiry), both in microseconds since 1970, and
``sealed`` (the encrypted credentials).
"""


def check_new(records: SiteRecords, site: str) -> None:
    """Check that a site name is unused according to the local records.

    :raises PeerRefused: an active or retired site has this name
    """
    record = records.get('site', site)
    if record is None:
        return
    if membership.retired(record):
        raise errors.PeerRefused(
            f'the name {site} belongs to a retired site: use another name, '
            f'or readmit that site with "glance-geo site admit {site}"'
        )
    if SiteInfo.from_record(record).is_published:
        raise errors.PeerRefused(
            f'site {site} already exists: use another name'
        )


def _check_unused(record: Record | None, certificate: Certificate) -> None:
    """Check that neither this token nor a newer one has been redeemed."""
    if certificate.issued <= membership.revoked(record):
        raise errors.PeerRefused(
            f'this invitation token for site {certificate.site}, or a newer '
            'one, was already used. If you did not use it, it may have been '
            f'stolen: retire site {certificate.site}. Run "glance-geo site '
            'invite" to create a new token'
        )


class Invitations:
    """Stores and redeems the one-time invitations that this site issues to new
    sites.

    Safe for concurrent use by several threads and nodes.
    """

    def __init__(self, site: str, records: SiteRecords, admission: Admission):
        self._site = site
        self._records = records
        self._admission = admission

    def offer(self, request: InviteRequest) -> Empty:
        """Store an invitation that allows a new site to join the cluster.

        It replaces any earlier invitation for the same site name.

        :raises PeerRefused: a site with this name already exists
        """
        site = request.site
        check_new(self._records, site)
        now_us = self._records.now_us()
        self._records.local_state.change(
            STATE_KEY,
            lambda present: {
                **{
                    name: invitation
                    for name, invitation in present.items()
                    if invitation['ends'] > now_us
                },
                site: {
                    'issued': request.issued,
                    'ends': request.ends,
                    'sealed': request.sealed,
                },
            },
        )
        return Empty()

    def take(self, caller: Certificate) -> bytes:
        """Redeem an invitation token and trust the new site. Succeeds only
        once per token.

        :param caller: the certificate contained in the token
        :returns: the credentials that the token decrypts
        :raises PeerRefused: the token is unknown, has expired or was already
            used
        :raises BackendUnavailable: the metadata backend failed; the caller may
            retry
        """
        site = caller.site
        _check_unused(self._records.get('site', site), caller)
        invitation = self._records.local_state.get(STATE_KEY).get(site)
        if invitation is None or invitation['issued'] != caller.issued:
            raise errors.PeerRefused(
                f'site {self._site} has no invitation for site {site} that '
                'matches this token: a newer token has replaced it. Use the '
                'newest token, or create one with "glance-geo site invite"'
            )
        if invitation['ends'] <= self._records.now_us():
            raise errors.PeerRefused(
                f'the invitation token for site {site} has expired: create a '
                'new one with "glance-geo site invite"'
            )
        check_new(self._records, site)

        def spend(present: Record | None) -> dict[str, Any]:
            # Another node of this site may have redeemed the token meanwhile.
            _check_unused(present, caller)
            return {}

        # Revoke the token's certificate at all sites.
        self._records.update(
            'site', site, spend, extra={REVOKED: caller.issued}
        )
        admission.vouch_for(self._records, self._site, site)
        self._admission.refresh()
        self._records.local_state.change(
            STATE_KEY,
            lambda present: {
                name: pending
                for name, pending in present.items()
                if name != site
            },
        )
        return bytes(invitation['sealed'])
