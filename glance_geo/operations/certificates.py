# SPDX-License-Identifier: Apache-2.0
"""Keys and certificates: an authority's, and those that it gives to sites."""

import dataclasses
import time
from collections.abc import Collection, Sequence
from pathlib import Path

from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki import certificates, identity, issued
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.issued import IssuedCertificate

DAYS = identity.DAYS
"""Days for which a certificate counts by default."""


@dataclasses.dataclass(frozen=True)
class KeyFolder:
    """A folder with keys.

    :ivar files: the names of what is in it
    """

    path: Path
    files: Sequence[str]


def _content(folder: Path) -> KeyFolder:
    return KeyFolder(folder, sorted(path.name for path in folder.iterdir()))


def create_authority(folder: Path, replaces: Path | None = None) -> KeyFolder:
    """Make the authority that signs the sites' certificates.

    :param replaces: the folder of the one that gives way to it
    :raises ConfigurationInvalid: one is there already
    """
    identity.create_authority(folder, replaces)
    return _content(folder)


def create_node(
    authority: Path,
    folder: Path,
    site: str,
    node: str | None,
    addresses: Sequence[str],
    overwrite: bool,
    days: int,
) -> KeyFolder:
    """Make a node's key and certificate, signed by the authority.

    :param node: None: the only one, which has the name of the site
    :param addresses: host names or IP addresses at which others reach it
    :param overwrite: replace keys that are there
    :param days: for which the certificate counts
    :raises ConfigurationInvalid: a name is malformed, or keys are there
    """
    for name in (site, node):
        if name is not None and not options.is_name(name):
            raise errors.ConfigurationInvalid(
                f'{name!r}: use lower-case letters, digits and hyphens'
            )
    identity.create_node(
        authority, folder, site, node or site, addresses, overwrite, days
    )
    return _content(folder)


def choose(
    authority: Path,
    sites: Collection[str],
    files: Sequence[Path] = (),
    ending_within: int | None = None,
    everything: bool = False,
) -> list[IssuedCertificate]:
    """Return the certificates that are to be renewed.

    :param sites: of these sites
    :param files: these, which the authority has no record of
    :param ending_within: days: all that end by then
    :raises ConfigurationInvalid: none is meant, or one is not known
    """
    known = issued.list_issued(authority)
    missing = set(sites) - {its.certificate.site for its in known}
    if missing:
        raise errors.ConfigurationInvalid(
            f'{authority} has issued nothing to '
            f'{", ".join(sorted(missing))}: check the name, or pass the '
            f'site.crt of the site with --certificate'
        )
    if not (sites or files or ending_within is not None or everything):
        raise errors.ConfigurationInvalid(
            'name sites, or say --expiring-within DAYS, or --all'
        )
    now_us = time.time_ns() // 1000
    return [issued.read(path) for path in files] + [
        its
        for its in known
        if everything
        or its.certificate.site in sites
        or (
            ending_within is not None
            and its.certificate.days_left(now_us) < ending_within
        )
    ]


@dataclasses.dataclass(frozen=True)
class Given:
    """A certificate that an authority gave to a node.

    :ivar ends: when, as a person reads it
    :ivar signed_by: the authority's name
    :ivar addresses: host names or IP addresses at which others reach the node
    """

    site: str
    node: str
    days_left: int
    ends: str
    signed_by: str
    addresses: Sequence[str]


def _given(its: IssuedCertificate) -> Given:
    own = its.certificate
    return Given(
        own.site,
        own.node,
        own.days_left(time.time_ns() // 1000),
        certificates.date(own.ends),
        own.authority,
        list(its.addresses),
    )


def given(authority: Path) -> list[Given]:
    """Return the last certificate of each node, the first to end first.

    :raises ConfigurationInvalid: the folder holds no authority
    """
    return list(map(_given, issued.list_issued(authority)))


def renew(
    authority: Path,
    chosen: Sequence[IssuedCertificate],
    folder: Path,
    days: int,
) -> list[tuple[Given, Path]]:
    """Make new keys and certificates for the same names and addresses.

    :returns: each new certificate, and the folder that it is in
    """
    done = []
    for its in chosen:
        place = folder / its.label
        identity.renew_node(authority, place, its, days)
        done.append((_given(issued.read(place / 'site.crt')), place))
    return done


def revoke(records: SiteRecords, current: Certificate) -> str:
    """Make every site refuse the keys that a site had before its present
    ones. May be repeated.

    :param current: what the site shows now
    :returns: from when on its keys count, as a person reads it
    """
    membership.revoke(records, current)
    return certificates.date(current.issued)


def finish(authority: Path, force: bool) -> Path:
    """End the change from one authority to another.

    :param force: also if sites have certificates of the one that was replaced
    :returns: the file that is to be copied to the sites
    :raises ConfigurationInvalid: some have, or none was replaced
    """
    identity.remove_replaced_ca(authority, force)
    return authority / 'ca.crt'
