# SPDX-License-Identifier: Apache-2.0
"""Signs the records that leave a site, and verifies those that arrive.

A local write is not signed. The agent signs a changed record when it sends
the record or merges a peer's copy into it, so glance-api needs no private key.
``core.records.versions`` explains the model.
"""

import dataclasses
from collections.abc import Mapping
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.interfaces.keys import RecordKeys
from glance_geo.core.records import (
    access,
    authority,
    codec,
    collisions,
    revert,
    validation,
    versions,
)
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.quarantine import DROPPED
from glance_geo.core.records.record import REVOKED, Record, SignedVersion, join
from glance_geo.core.roles import Role
from glance_geo.core.site_info import SiteInfo
from glance_geo.db.records.entries import UNREADABLE, RecordEntries

# An edge site must leave space in a record for the writes of core sites.
# Otherwise it could make its own retirement too large to replicate.
_MAX_EDGE_INCARNATIONS = validation.INCARNATIONS_MAXIMUM * 9 // 10
_MAX_EDGE_SITE_RECORD_BYTES = 1024 * 1024
# Above this number, a core site replaces the versions with one of its own.
_MAX_EDGE_VERSIONS = 2


def _is_core_signed(record: Record) -> bool:
    return any(version.is_core for version in record.versions)


class RecordSignatures:
    """Applies one site's keys and role to records."""

    def __init__(self, records: RecordEntries, keys: RecordKeys):
        self._records = records
        self._keys = keys
        self._site = records.site

    @property
    def role(self) -> Role:
        """The role of this site."""
        return self._keys.role

    def is_core_site(self, site: str | None) -> bool:
        """Return True if a site is known to be a core site."""
        if site == self._site:
            return self.role is Role.CORE
        return SiteInfo.from_record(self._site_record(site)).role == Role.CORE

    def is_revoked(self, version: SignedVersion) -> bool:
        """Return True if the certificate that signed a version is revoked."""
        site = self._site_record(version.signer.site)
        return site is not None and (
            version.signer.issued <= site.extra.get(REVOKED, 0)
        )

    def _site_record(self, site: str | None) -> Record | None:
        try:
            return self._records.get('site', site) if site else None
        except UNREADABLE:
            return None

    def sign(self, record: Record) -> Record:
        """Return a stored record with a version for its unsigned changes.

        :raises ConfigurationInvalid: the key files are not usable
        """
        kept = [
            version
            for version in record.versions
            if not (
                version.is_core
                and version.signer.site == self._site
                and self.role is Role.CORE
                and self.is_revoked(version)
            )
        ]
        if kept and versions.derive(record, kept).record == record:
            return record
        endorsed = {}
        if self.role is Role.CORE:
            for_home = self.is_core_site(authority.home_of(record))
        else:
            base = versions.base_of(record, kept)
            for_home = authority.home_of(base) == self._site
            if not for_home:
                endorsed = versions.writes_of(base.context, self._site)
            if record.is_marker or not (
                for_home or versions.writes_of(record.context, self._site)
            ):
                return record
        state = record.content
        version = SignedVersion(
            state,
            for_home,
            endorsed,
            *self._keys.sign(codec.signed_text(state, for_home, endorsed)),
        )
        return dataclasses.replace(
            record, versions=tuple(versions.add(kept, version))
        )

    def verify(self, incoming: Record) -> None:
        """Check that a record has exactly the content that was signed.

        :raises RecordInvalid: a version is malformed, or (RecordUnauthorized)
            the record is unsigned, forged or has a forbidden change
        """
        if collisions.MOVED_FROM in incoming.extra and not any(
            version.is_authoritative for version in incoming.versions
        ):
            # An honest site can be the first to resolve a key collision.
            raise errors.RecordInvalid(
                'the record was renamed, and its home has not signed it yet'
            )
        if not incoming.versions:
            raise errors.RecordUnauthorized('the record is not signed')
        signatures = {version.signature for version in incoming.versions}
        if (
            len(signatures) < len(incoming.versions)
            or versions.most_versions_of_one_edge(incoming.versions)
            > versions.MAX_VERSIONS_PER_SITE
        ):
            raise errors.RecordUnauthorized('the record has too many versions')
        for version in incoming.versions:
            self._keys.verify(
                codec.signed_text(
                    version.state, version.for_home, version.endorsed
                ),
                version.signer,
                version.signature,
            )
            validation.check_record(version.state)
            if (
                not version.is_core
                and version.signer.site in version.state.context
            ):
                raise errors.RecordUnauthorized(
                    'the record has a write without a valid incarnation'
                )
            if version.state.is_marker != incoming.is_marker or (
                incoming.is_marker and not version.is_core
            ):
                raise errors.RecordUnauthorized(
                    'only a core site can sign a deletion marker'
                )
        derived, denials = versions.derive(incoming, incoming.versions)
        if derived != incoming:
            raise errors.RecordUnauthorized(
                next(iter(denials.values()), None)
                or 'the record has changes that no authorized site has signed'
            )

    def check_write(
        self, present: Record | None, after: Record, changes: Mapping[str, Any]
    ) -> None:
        """Check that other sites will accept a local write.

        :raises WriteForbidden: this edge site may not make the change;
            (WideningForbidden) but the image's home site may
        """
        if self.role is Role.CORE:
            return
        if any(map(LOCATIONS.has, changes)) and (
            denial := decisions.alias_denial(
                self._records, after, self._site, [present] if present else []
            )
        ):
            raise errors.WriteForbidden.public(
                f'cannot write image {after.id} at the edge site '
                f'{self._site}: {denial}'
            )
        if present is None or present.creation != after.creation:
            if after.creation is not None:
                return
            present = Record(after.kind, after.id)
        is_home = authority.home_of(present) == self._site
        denial = (
            authority.record_denial(after, self._site)
            or authority.header_denial(present, after)
            or (
                authority.home_denial(present, after)
                if is_home
                else self._edit_denial(present, after, changes)
            )
        )
        error = errors.WriteForbidden
        if not (denial or is_home or access.FIELDS.isdisjoint(changes)):
            denial = authority.widening_denial(present, after)
            error = errors.WideningForbidden
        if denial:
            raise error.public(
                f'cannot change {after.kind} {after.id} at the edge site '
                f'{self._site}: {denial}'
            )

    def log_changes(
        self, before: Record | None, after: Record, now_us: int
    ) -> None:
        """Add the changes of edge sites to the undo log of a core site."""
        if self.role is not Role.CORE:
            return
        # A demoted site can have signed with both roles.
        by_age = sorted(after.versions, key=lambda v: v.signer.issued)
        roles = {v.signer.site: v.is_core for v in by_age}
        for site, change in revert.attribute(before, after).items():
            is_core = roles[site] if site in roles else self.is_core_site(site)
            # An edge home chooses the value of ``requested_by``.
            if not is_core and '/' not in site:
                self._records.undo_log.append(site, after.key, change, now_us)

    def is_locked(self, record: Record) -> bool:
        """Return True if an image is read-only at edge sites."""
        return authority.is_protected(record) and (
            versions.has_core_home(record.versions)
            or self.is_core_site(authority.home_of(record))
        )

    def _edit_denial(
        self, present: Record, after: Record, changes: Mapping[str, Any]
    ) -> str | None:
        is_locked = self.is_locked(present)
        denials = (
            authority.field_denial(
                present,
                self._site,
                name,
                after.fields.get(name, {}).values(),
                is_locked,
            )
            for name in changes
        )
        return next(filter(None, denials), None)


class SignedMerge:
    """Reconciles one verified record with the local records.

    :param sender: the site that delivered the record
    :ivar countersign: IDs of the records that this site must write to
        afterwards, so that its signature replicates
    :ivar refusal: the error to raise afterwards, if a part was refused
    """

    def __init__(
        self, records: RecordEntries, signatures: RecordSignatures, sender: str
    ):
        self._records = records
        self._signatures = signatures
        self._sender = sender
        self._is_core = signatures.role is Role.CORE
        self.countersign: set[str] = set()
        self.refusal: errors.RecordInvalid | None = None

    def reconcile(
        self, local: Record | None, incoming: Record
    ) -> list[Record]:
        """Behave like ``collisions.reconcile``, but respect authority.

        :raises RecordInvalid: no part of the record may be stored
        """
        if not incoming.versions:  # displaced earlier in this merge
            return self._adopt_displaced(local, incoming)
        if local is None:
            return [self._unite(None, incoming)]
        local = self._signatures.sign(local)
        self._check_revocation(local, incoming)
        if local.creation != incoming.creation:
            return self._collide(local, self._unite(None, incoming))
        if local.is_marker or incoming.is_marker:
            return collisions.reconcile(local, incoming)
        return [self._unite(local, incoming)]

    def _check_revocation(self, local: Record, incoming: Record) -> None:
        """Accept a change under a revoked core key only from another core.

        A site that was demoted to an edge site may have kept such a key.
        """
        for version in incoming.versions:
            site = version.signer.site
            if (
                version.is_core
                and (
                    incoming.is_marker
                    or local.creation != incoming.creation
                    or version in versions.add(local.versions, version)
                )
                and self._signatures.is_revoked(version)
                and (
                    site == self._sender
                    or not self._signatures.is_core_site(self._sender)
                )
            ):
                raise errors.RecordInvalid(
                    f'a revoked key of the core site {site} signed the record'
                )

    def _unite(self, local: Record | None, incoming: Record) -> Record:
        if incoming.is_marker:
            return incoming.content
        admitted, refused = versions.admit(
            local.versions if local else (), incoming
        )
        merged, denials = versions.derive(incoming, admitted)
        for version, denial in refused:
            self.refusal = errors.RecordUnauthorized(
                f'the edge site {version.signer.site} signed a forbidden '
                f'change: {denial}'
            )
            if local is None or not self._is_core:
                raise self.refusal
            # A site that knew less may have accepted the version. A core
            # signature that covers its writes removes it there.
            merged.context = join(merged.context, versions.own_writes(version))
        if refused or any(
            version in incoming.versions and not version.is_core
            for version in admitted
        ):
            _check_edge_limits(merged)
            self._check_alias(local, merged)
        if local is not None:
            self._report_lost_edits(local, merged, denials)
        if refused or self._should_countersign(merged):
            self.countersign.add(merged.id)
        return merged

    def _check_alias(self, local: Record | None, merged: Record) -> None:
        """Reject an image in which an edge site lists others' data."""
        known = [v.state for v in merged.versions if v.is_core]
        known += [local] if local else []
        for version in merged.versions:
            if version.is_core or not version.for_home:
                continue
            # Another version may contribute the former ID.
            state = dataclasses.replace(version.state, extra=merged.extra)
            try:
                denial = decisions.alias_denial(
                    self._records, state, version.signer.site, known
                )
            except UNREADABLE as error:
                raise errors.RecordInvalid(
                    f"cannot check the image's locations: {error}"
                ) from error
            if denial:
                raise errors.RecordUnauthorized(denial)

    def _should_countersign(self, merged: Record) -> bool:
        home = authority.home_of(merged)
        if not (self._is_core or home == self._records.site):
            return False
        edge_count = sum(not version.is_core for version in merged.versions)
        if self._is_core and edge_count > _MAX_EDGE_VERSIONS:
            return True
        return versions.needs_countersignature(merged) or (
            # An edge site has handed a protected image over to this site.
            self._is_core
            and home == self._records.site
            and authority.is_protected(merged)
            and not versions.has_core_home(merged.versions)
        )

    def _report_lost_edits(
        self, local: Record, merged: Record, denials: Mapping[str, str]
    ) -> None:
        for name, denial in denials.items():
            lost = local.fields.get(name, {}).keys() - merged.fields.get(
                name, {}
            )
            if versions.writes_of(dict(lost), self._records.site):
                self._records.quarantine.add(
                    DROPPED,
                    local.key,
                    f'a change at this site was undone: {denial}',
                    codec.encode(local.content),
                )
                return

    def _collide(self, local: Record, incoming: Record) -> list[Record]:
        """Decide between two creations of one key.

        An edge site chooses its own creation times, so they cannot decide
        between images. The image that a core site received first wins.
        """
        if local.kind != 'image':
            return self._prefer_core_creation(local, incoming)
        is_local_endorsed = local.is_marker or _is_core_signed(local)
        if incoming.is_marker or _is_core_signed(incoming):
            if is_local_endorsed:
                return self._prefer_core_creation(local, incoming)
            return [incoming, collisions.displace(local)]
        self.refusal = errors.RecordInvalid(
            'another image already has this ID; the image that a core site '
            'receives first keeps the ID, and the other gets a new one'
        )
        if self._is_core and not is_local_endorsed:
            self.countersign.add(local.id)
        return [local]

    def _prefer_core_creation(
        self, local: Record, incoming: Record
    ) -> list[Record]:
        """Order by creation, but never let an edge site displace a core site.

        A core site that lacks the original can have signed the impostor.
        """
        results = collisions.reconcile(local, incoming)
        winner = results[0]
        loser = incoming if winner is local else local
        if (
            len(results) > 1
            and not winner.is_marker
            and self._is_core_creation(loser) > self._is_core_creation(winner)
        ):
            return [loser, collisions.displace(winner)]
        return results

    def _is_core_creation(self, record: Record) -> bool:
        creation = record.creation
        assert creation is not None
        return creation.hlc < collisions.ISOLATED_OFFSET and (
            creation == collisions.FROM_FILE
            or self._signatures.is_core_site(creation.site)
            or any(
                version.is_core and version.signer.site == creation.site
                for version in record.versions
            )
        )

    def _adopt_displaced(
        self, local: Record | None, displaced: Record
    ) -> list[Record]:
        """Store a record under a new key, where its signatures are invalid."""
        assert displaced.creation is not None
        is_creator = displaced.creation.site == self._records.site
        if not self._is_core:
            displaced = versions.anonymize(displaced, self._records.site)
        is_new = local is None or local.creation != displaced.creation
        if is_new and (self._is_core or is_creator):
            self.countersign.add(displaced.id)
        return versions.reconcile_trusted(local, displaced)


def _check_edge_limits(merged: Record) -> None:
    if (
        len(merged.context) > _MAX_EDGE_INCARNATIONS
        or 2 * codec.version_cost(merged) > codec.MAX_VERSION_COST
        or merged.kind == 'site'
        and len(codec.encode(merged)) > _MAX_EDGE_SITE_RECORD_BYTES
    ):
        raise errors.RecordUnauthorized(
            'the changes of edge sites would make the record too large'
        )
