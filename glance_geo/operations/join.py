# SPDX-License-Identifier: Apache-2.0
"""Adds a site to the cluster with a single-use invitation token.

A core site issues the token, and keeps the new site's keys in encrypted
form. The new site presents the token to download them.
"""

import contextlib
import dataclasses
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.roles import Role
from glance_geo.operations import agents, sites
from glance_geo.replication.cluster import membership, trust
from glance_geo.replication.pki import ca, certificates, tokens
from glance_geo.replication.pki.ca import NodeKeys
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.pki.tokens import Token
from glance_geo.replication.rpc import local_messages, messages
from glance_geo.replication.rpc.messages import Empty
from glance_geo.replication.rpc.peer_client import direct_client
from glance_geo.replication.runtime.clock import SystemClock

HOURS = 1.0
"""Default validity period of an invitation, in hours."""
_TIMEOUT = 30.0


@dataclasses.dataclass(frozen=True)
class Invitation:
    """An invitation for a new site to join the cluster.

    :ivar site: name of the new site
    :ivar address: address at which the new site contacts the inviting site
    :ivar expires_at: expiry time of the token, formatted for display
    :ivar token: secret to pass to ``glance-geo site join``
    """

    site: str
    address: str
    expires_at: str
    token: str


def invite(
    agent: AgentCalls,
    records: SiteRecords,
    local_site: str,
    ca_dir: Path,
    site: str,
    addresses: Sequence[str],
    hours: float,
    days: int,
    role: Role = Role.EDGE,
    zone: str = '',
) -> Invitation:
    """Issue keys for a new site, and return the token with which it fetches
    them.

    This site's agent stores the keys in encrypted form until then. A new
    invitation replaces an earlier one for the same site.

    :param local_site: name of this site
    :param ca_dir: directory of the certificate authority (CA)
    :param site: name of the new site
    :param addresses: host names or IP addresses at which peers will reach it
    :param hours: validity period of the token
    :param days: validity period of the new site's certificate
    :param zone: assigned to the site when it joins; empty for no zone
    :raises ConfigurationInvalid: the name is malformed, or this site
        advertises no address or does not trust the CA
    :raises PeerRefused: a site with that name already exists, or this site is
        an edge site
    :raises AgentUnavailable: the agent is not running
    """
    membership.require_core(records, f'invite site {site}')
    sites.check_zone(zone)
    if not options.is_name(site):
        raise errors.ConfigurationInvalid(
            f'invalid site name {site!r}: use lower-case letters, digits and '
            'hyphens'
        )
    trust.check_new(records, site)
    site_record = records.get('site', local_site)
    address = None if site_record is None else trust.address_of(site_record)
    if address is None:
        raise errors.ConfigurationInvalid(
            f'site {local_site} does not advertise an address: set '
            '[glance_geo] advertise_address, and restart its agent'
        )
    certificate = agents.get_status(agent).certificate
    trusted = certificate.trusted_cas if certificate else ()
    name = ca.authority_name(ca_dir)
    if name not in trusted:
        raise errors.ConfigurationInvalid(
            f'{ca_dir} contains the CA "{name}", but site {local_site} trusts '
            f'only {", ".join(trusted)}: specify the directory of a trusted '
            'CA'
        )
    token_keys, site_keys = ca.invite(
        ca_dir, site, addresses, hours, days, role
    )
    token = Token(local_site, address, token_keys)
    local_messages.INVITE.call(
        agent,
        local_messages.InviteRequest(
            site,
            token.certificate.issued,
            token.certificate.expires_at,
            tokens.seal(token_keys, site_keys),
            zone,
        ),
    )
    return Invitation(
        site,
        str(address),
        certificates.date(token.certificate.expires_at),
        tokens.encode(token),
    )


def accept(text: str, site: str, paths: Sequence[str]) -> Token:
    """Redeem an invitation token: download and install this site's keys.

    A token can be used only once, but the call is safe to repeat after the
    keys are installed.

    :param text: the encoded token
    :param site: name of this site
    :param paths: destination files for the CA certificates, the node's
        certificate, its private key and the keys that sign image locations, in
        this order
    :returns: the decoded token, which names the inviting site
    :raises ConfigurationInvalid: the token is malformed, expired or for
        another site, or another site's keys are installed
    :raises PeerRefused: the inviting site does not accept the token
    :raises Unreachable: the inviting site does not respond
    """
    token = tokens.decode(text)
    token_certificate = token.certificate
    if token_certificate.site != site:
        raise errors.ConfigurationInvalid(
            f'the token invites site {token_certificate.site}, but '
            f'[glance_geo] site_name is {site}: correct the option, or use '
            'the token for this site'
        )
    if _has_keys(site, paths, token_certificate):
        return token
    if token_certificate.expires_at <= time.time_ns() // 1000:
        raise errors.ConfigurationInvalid(
            'the token expired '
            f'{certificates.date(token_certificate.expires_at)}, and the '
            f'local time is {certificates.date(time.time_ns() // 1000)}; if '
            f'the clock is correct, run "glance-geo site invite {site}" at '
            f'site {token.inviter} to get a new token'
        )
    ca.write_keys(_fetch(token, site), *paths)
    return token


def _has_keys(
    site: str, paths: Sequence[str], token_certificate: Certificate
) -> bool:
    """Return True if the installed certificate is newer than the token's.

    :raises ConfigurationInvalid: the installed keys belong to another site
    """
    if not Path(paths[2]).exists():
        return False
    return (
        Credentials(SystemClock(), site, *paths[:3]).certificate.issued
        > token_certificate.issued
    )


def _fetch(token: Token, site: str) -> NodeKeys:
    with tempfile.TemporaryDirectory() as directory:
        paths = [f'{directory}/{name}' for name in NodeKeys._fields]
        ca.write_keys(token.keys, *paths)
        peer = direct_client(
            token.inviter,
            *token.address,
            Credentials(SystemClock(), site, *paths[:3]).client,
            _TIMEOUT,
        )
        with contextlib.closing(peer):
            sealed = peer.call(messages.JOIN, Empty()).sealed
    return tokens.unseal(token.keys, sealed)
