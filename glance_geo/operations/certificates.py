# SPDX-License-Identifier: Apache-2.0
"""Creates the certificate authority (CA), and manages site certificates."""

import contextlib
import dataclasses
import os
import time
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from glance_geo.conf import options
from glance_geo.core import errors, site_names
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.core.roles import Role
from glance_geo.disk.atomic_write import write_file
from glance_geo.operations.certificate_states import (
    OBSOLETE,
    CertificateStates,
    State,
)
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki import backup_reminder, ca, certificates
from glance_geo.replication.pki.ca import IssuedCertificate
from glance_geo.replication.pki.certificates import Certificate

DAYS = ca.DAYS
"""Default validity period of a certificate, in days."""


@dataclasses.dataclass(frozen=True)
class KeyDirectory:
    """A directory that contains private keys and certificates.

    :ivar files: sorted names of the files in the directory
    :ivar role: the role in the node's certificate; None for a CA
    """

    path: Path
    files: Sequence[str]
    role: Role | None = None


def _list_directory(directory: Path) -> KeyDirectory:
    return KeyDirectory(
        directory, sorted(path.name for path in directory.iterdir())
    )


def create_ca(
    directory: Path, replaces: Path | None = None, ca_file: str | None = None
) -> KeyDirectory:
    """Create the certificate authority (CA) that signs the sites'
    certificates.

    :param replaces: directory of the previous CA, or of a node's keys
    :param ca_file: the option of the node on this host, if there is one. That
        node reports a warning until ``back_up_ca`` is called.
    :raises ConfigurationInvalid: the directory already contains a CA
    """
    ca.create_authority(directory, replaces)
    if ca_file:
        # The host may have Glance's configuration without being a node.
        with contextlib.suppress(OSError):
            write_file(
                backup_reminder.path(ca_file, ca.authority_name(directory)),
                f'Back up the CA in {directory.absolute()} with "glance-geo '
                'ca backup", which removes this file.\n'.encode(),
            )
    return _list_directory(directory)


def back_up_ca(
    ca_dir: Path, target: Path, same_disk: bool, ca_file: str | None = None
) -> KeyDirectory:
    """Copy a certificate authority (CA) to a directory. Safe to run again.

    :param same_disk: accept a target on the file system of the CA
    :param ca_file: the option of the node on this host, if there is one
    :raises ConfigurationInvalid: there is no CA, or the target is unsuitable
    """
    name, target = ca.authority_name(ca_dir), target.resolve()
    existing = next(filter(Path.exists, (target, *target.parents)))
    if target.is_relative_to(ca_dir.resolve()):
        raise errors.ConfigurationInvalid(
            f'{target} is within the directory of the CA: choose a directory '
            'on another disk'
        )
    if existing.stat().st_dev == ca_dir.stat().st_dev and not same_disk:
        raise errors.ConfigurationInvalid(
            f'{target} is on the same file system as the CA, and would be '
            'lost with it. Mount the backup disk, or give --same-disk if you '
            'copy the directory to another machine yourself'
        )
    ca.copy_authority(ca_dir, target)
    if ca_file and os.path.exists(backup_reminder.path(ca_file, name)):
        backup_reminder.path(ca_file, name).unlink()
    return _list_directory(target)


def create_node(
    ca_dir: Path,
    directory: Path,
    site: str,
    node: str | None,
    addresses: Sequence[str],
    overwrite: bool,
    days: int,
    role: Role | None = None,
) -> KeyDirectory:
    """Create a node's private key and a certificate signed by the CA.

    :param ca_dir: directory of the certificate authority (CA)
    :param directory: output directory
    :param node: node name; None for a single-node site, which uses the site
        name
    :param addresses: host names or IP addresses at which peers reach the node
    :param overwrite: replace existing keys
    :param days: validity period of the certificate
    :param role: None selects ``ca.default_role``
    :raises ConfigurationInvalid: a name is malformed, or keys already exist
    """
    if not options.is_name(site):
        raise errors.ConfigurationInvalid(
            f'invalid site name {site!r}: {site_names.advice(site)}'
        )
    if node is not None and not options.is_name(node):
        raise errors.ConfigurationInvalid(
            f'invalid node name {node!r}: use lower-case letters, digits and '
            'hyphens (32 at most)'
        )
    role = role or ca.default_role(ca_dir, site)
    ca.create_node(
        ca_dir,
        directory,
        site,
        node or site,
        addresses,
        overwrite,
        days,
        role=role,
    )
    return dataclasses.replace(_list_directory(directory), role=role)


def load_states(ca_dir: Path, sites: Iterable[Record]) -> CertificateStates:
    """Return the states of a CA's certificates, given the site records.

    :raises ConfigurationInvalid: the directory contains no CA
    """
    issued = [entry.certificate for entry in ca.list_issued(ca_dir)]
    return CertificateStates(sites, issued, time.time_ns() // 1000)


def select_for_renewal(
    ca_dir: Path,
    states: CertificateStates,
    sites: Collection[str],
    files: Sequence[Path] = (),
    expiring_within: int | None = None,
    everything: bool = False,
) -> tuple[list[IssuedCertificate], dict[str, State]]:
    """Select the certificates to renew, from those that a CA has issued.

    :param ca_dir: directory of the certificate authority (CA)
    :param sites: select the certificates of these sites
    :param files: also select these certificate files, of which the CA has no
        record
    :param expiring_within: select certificates that expire within this many
        days
    :param everything: select all certificates
    :returns: the certificates to renew, and the state by label of those that
        match but are obsolete. A named site's revoked ones are renewed.
    :raises ConfigurationInvalid: no criterion is given, or a site is unknown
    :raises SiteRetired: a site or a file names a retired site
    """
    issued_certificates = ca.list_issued(ca_dir)
    missing = set(sites) - {
        entry.certificate.site for entry in issued_certificates
    }
    if missing:
        raise errors.ConfigurationInvalid(
            f'the CA in {ca_dir} has issued no certificate to '
            f'{", ".join(sorted(missing))}: check the name, or pass the '
            'site.crt of the site with --certificate'
        )
    if not (sites or files or expiring_within is not None or everything):
        raise errors.ConfigurationInvalid(
            'no certificates selected: specify site names, '
            '--expiring-within DAYS or --all'
        )
    selected, skipped = [ca.read_issued(path) for path in files], {}
    for site in (*sites, *(entry.certificate.site for entry in selected)):
        states.check_member(site)
    now_us = time.time_ns() // 1000
    for entry in issued_certificates:
        is_named = entry.certificate.site in sites
        is_expiring = (
            expiring_within is not None
            and entry.certificate.days_left(now_us) < expiring_within
        )
        if not (everything or is_named or is_expiring):
            continue
        state = states.of(entry.certificate)
        if state in OBSOLETE and not (is_named and state is State.REVOKED):
            skipped[entry.label] = state
        else:
            selected.append(entry)
    return selected, skipped


@dataclasses.dataclass(frozen=True)
class CertificateSummary:
    """A summary of a certificate that the CA has issued to a node.

    :ivar state: a value of ``certificate_states.State``
    :ivar expires_at: expiry date, formatted for display
    :ivar signed_by: name of the certificate authority (CA)
    :ivar addresses: host names or IP addresses at which peers reach the node
    """

    site: str
    node: str
    state: str
    days_left: int
    expires_at: str
    signed_by: str
    addresses: Sequence[str]
    role: str


def _summarize(
    entry: IssuedCertificate, states: CertificateStates
) -> CertificateSummary:
    certificate = entry.certificate
    return CertificateSummary(
        certificate.site,
        certificate.node,
        states.of(certificate).value,
        certificate.days_left(time.time_ns() // 1000),
        certificates.date(certificate.expires_at),
        certificate.authority,
        list(entry.addresses),
        certificate.role.value,
    )


def list_certificates(
    ca_dir: Path, states: CertificateStates
) -> list[CertificateSummary]:
    """Return the latest certificate of each node, earliest expiry first.

    :raises ConfigurationInvalid: the directory contains no certificate
        authority
    """
    return [_summarize(entry, states) for entry in ca.list_issued(ca_dir)]


def renew(
    ca_dir: Path,
    states: CertificateStates,
    selected: Sequence[IssuedCertificate],
    directory: Path,
    days: int,
    role: Role | None = None,
) -> list[tuple[CertificateSummary, Path]]:
    """Issue new keys and certificates with the same names and addresses.

    :param directory: output directory, which gets one subdirectory per node
    :param days: validity period of the new certificates
    :param role: the new role; None keeps the role that the CA has recorded
    :returns: each new certificate, and the directory that contains it
    """
    renewed = []
    for entry in selected:
        node_dir = directory / entry.label
        ca.renew_node(ca_dir, node_dir, entry, days, role)
        issued = ca.read_issued(node_dir / 'site.crt')
        renewed.append((_summarize(issued, states), node_dir))
    return renewed


def check_can_revoke(records: SiteRecords) -> None:
    """Raise PeerRefused if this site is an edge site."""
    membership.require_core(records, 'revoke certificates')


def revoke(records: SiteRecords, current: Certificate) -> str:
    """Revoke all certificates of a site that are older than its current one.

    The revocation replicates to every site. Safe to run again.

    :param current: the certificate that the site uses now
    :returns: the issue date of that certificate, formatted for display
    """
    membership.revoke(records, current)
    return certificates.date(current.issued)


def finish_ca_rotation(
    ca_dir: Path, states: CertificateStates, force: bool
) -> Path:
    """Complete a CA rotation by removing the old CA from the trusted CAs.

    :param force: proceed even if sites still have certificates from the old CA
    :returns: path of the new ``ca.crt``, which must be copied to all sites
    :raises ConfigurationInvalid: sites still have certificates from the old
        CA, or the CA replaces none
    """
    ca.remove_replaced_ca(
        ca_dir,
        force,
        lambda certificate: states.of(certificate) not in OBSOLETE,
    )
    return ca_dir / 'ca.crt'
