# SPDX-License-Identifier: Apache-2.0
"""Inviting a site to those that run, and joining them with what it was
given."""

import dataclasses
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.cluster import admission, invitations
from glance_geo.replication.pki import certificates, identity, tokens
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.credentials import Credentials
from glance_geo.replication.pki.identity import NodeKeys
from glance_geo.replication.pki.tokens import Token
from glance_geo.replication.rpc.peer_client import PeerClient

HOURS = 1.0
"""Hours for which an invitation counts by default."""
_TIMEOUT = 30.0


@dataclasses.dataclass(frozen=True)
class Invitation:
    """A token for a new site.

    :ivar address: where the new site reaches the one that invites it
    :ivar ends: when the token does, as a person reads it
    """

    site: str
    address: str
    ends: str
    token: str


def invite(
    agent: AgentCalls,
    records: SiteRecords,
    by: str,
    authority: Path,
    site: str,
    addresses: Sequence[str],
    hours: float,
    days: int,
) -> Invitation:
    """Invite a site: its keys wait here, sealed. A later invitation takes the
    place of an earlier one.

    :param by: this site
    :param authority: the folder of the authority that signs
    :param addresses: host names or IP addresses at which others will reach it
    :param hours: for which the token counts
    :param days: for which the site's certificate counts
    :raises ConfigurationInvalid: a name is malformed, this site tells no
        address, or it does not trust the authority
    :raises PeerRefused: there is a site of that name
    :raises AgentAbsent: it does not run here
    """
    if not options.is_name(site):
        raise errors.ConfigurationInvalid(
            f'{site!r}: use lower-case letters, digits and hyphens'
        )
    invitations.check_new(records, site)
    own = records.get('site', by)
    address = None if own is None else admission.address_of(own)
    if address is None:
        raise errors.ConfigurationInvalid(
            f'site {by} does not tell where it is reached: set [glance_geo] '
            f'advertise_address, and restart its agent'
        )
    trusted = agent.call('/status', {})['certificate']['trusted_cas']
    name = identity.authority_name(authority)
    if name not in trusted:
        raise errors.ConfigurationInvalid(
            f'{authority} holds "{name}", and site {by} trusts '
            f'{", ".join(trusted)}: name the folder of that authority'
        )
    entry, lasting = identity.invite(authority, site, addresses, hours, days)
    token = Token(by, address, entry)
    agent.call(
        '/invite',
        {
            'site': site,
            'issued': token.certificate.issued,
            'ends': token.certificate.ends,
            'sealed': tokens.seal(entry, lasting),
        },
    )
    return Invitation(
        site,
        str(address),
        certificates.date(token.certificate.ends),
        tokens.encode(token),
    )


def accept(text: str, site: str, paths: Sequence[str]) -> Token:
    """Get the keys of this site for the token that it was given.

    May be repeated once they are here: a token is used once.

    :param site: this one
    :param paths: of the site's files, as ``NodeKeys`` has them
    :returns: the token, which says who invited
    :raises ConfigurationInvalid: it is no token, of another site, or has
        ended; or another site's keys are here
    :raises PeerRefused: whoever invited does not expect it, or not any more
    :raises Unreachable: whoever invited does not answer
    """
    token = tokens.decode(text)
    its = token.certificate
    if its.site != site:
        raise errors.ConfigurationInvalid(
            f'the token invites site {its.site}, and [glance_geo] site_name '
            f'is {site}'
        )
    if _has_keys(site, paths, its):
        return token
    if its.ends <= time.time_ns() // 1000:
        raise errors.ConfigurationInvalid(
            f'the token ended {certificates.date(its.ends)}, and the clock '
            f'here says {certificates.date(time.time_ns() // 1000)}; if that '
            f'is right, "glance-geo site invite {site}", at site {token.by}, '
            f'makes another'
        )
    identity.write_keys(_fetch(token, site), *paths)
    return token


def _has_keys(site: str, paths: Sequence[str], its: Certificate) -> bool:
    """Say whether a site's keys are here that came for a token.

    :param its: the certificate of the token
    :raises ConfigurationInvalid: those of another site are
    """
    if not Path(paths[2]).exists():
        return False
    return Credentials(site, *paths[:3]).certificate.issued > its.issued


def _fetch(token: Token, site: str) -> NodeKeys:
    with tempfile.TemporaryDirectory() as folder:
        paths = [f'{folder}/{name}' for name in NodeKeys._fields]
        identity.write_keys(token.keys, *paths)
        peer = PeerClient(
            token.by,
            *token.address,
            Credentials(site, *paths[:3]).client,
            _TIMEOUT,
        )
        try:
            sealed = peer.ask(invitations.CALL, {}).get('sealed')
        finally:
            peer.close()
    return tokens.unseal(token.keys, sealed)
