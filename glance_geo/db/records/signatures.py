# SPDX-License-Identifier: Apache-2.0
"""Signs the records that leave a site, and verifies those that arrive.

A local write is not signed. The agent signs a changed record when it sends
the record or merges a peer's copy into it, so glance-api needs no private key.
``core.records.versions`` explains the model.
"""

import collections
import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images import aliases
from glance_geo.core.interfaces.keys import RecordKeys
from glance_geo.core.records import (
    access,
    authority,
    codec,
    collisions,
    reused_dots,
    revert,
    uploads,
    validation,
    versions,
)
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.quarantine import UNDONE
from glance_geo.core.records.record import (
    REVOKED,
    Record,
    Sibling,
    SignedVersion,
    covers,
    includes,
)
from glance_geo.core.roles import Role
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.topology import incarnation_site
from glance_geo.core.user_messages import describe_name
from glance_geo.db.records.entries import RecordEntries

# An edge site must leave space in a record for the writes of core sites.
# Otherwise it could make its own retirement too large to replicate.
_MAX_EDGE_INCARNATIONS = validation.INCARNATIONS_MAXIMUM * 9 // 10
_MAX_EDGE_SITE_RECORD_BYTES = 1024 * 1024
# Above this number, a core site replaces the versions with one of its own.
_MAX_EDGE_VERSIONS = 2
# An honest site has concurrent versions only after a restore.
_MAX_VERSIONS_PER_EDGE = 8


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
        except errors.UNREADABLE_RECORD:
            return None

    def sign(self, record: Record) -> Record:
        """Return a stored record with a version for its unsigned changes.

        :raises ConfigurationInvalid: the key files are not usable
        """
        proven = versions.derive(record, record.versions).record
        if record.versions and proven == record:
            return record
        is_core = self.role is Role.CORE
        may_sign = is_core or (
            not record.is_marker
            and (
                authority.origin_of(record) == self._site
                or versions.writes_of(record.context, self._site)
            )
        )
        signed = self.countersign(record) if may_sign else record
        # After a rollback, the version of another site can still have the old
        # numbers of this site's writes.
        is_renumbered = not includes(record.context, proven.context)
        # Release 0.9.0 gave an edge home more rights. Its changes return when
        # a core site signs the record.
        has_old_rights = not is_core and any(
            v.for_home and not v.is_core for v in record.versions
        )
        if is_renumbered or has_old_rights:
            return versions.derive(record, signed.versions).record
        return signed

    def countersign(self, record: Record) -> Record:
        """Return a record with this site's signature of its whole state."""
        state = record.content
        proof = self._keys.sign(codec.signed_text(state, False, {}))
        own = SignedVersion(state, False, {}, *proof)
        return dataclasses.replace(
            record, versions=versions.unite(record.versions, [own])
        )

    def verify(self, incoming: Record) -> None:
        """Check that a record has exactly the content that was signed.

        :raises RecordInvalid: a version is malformed, or (RecordUnauthorized)
            the record is unsigned, forged or has a forbidden change
        """
        is_owned = any(map(versions.has_owners_rights, incoming.versions))
        if collisions.MOVED_FROM in incoming.extra and not is_owned:
            # An honest site can be the first to resolve a key collision.
            raise errors.RecordInvalid(
                'the record was renamed, and its origin has not signed it yet'
            )
        if not incoming.versions:
            raise errors.RecordUnauthorized('the record is not signed')
        if incoming.creation is not None and not is_owned:
            raise errors.RecordUnauthorized(
                'neither its origin nor a core site has signed the record'
            )
        signatures = {version.signature for version in incoming.versions}
        if len(signatures) < len(incoming.versions):
            raise errors.RecordUnauthorized('the record repeats a version')
        _check_version_count(incoming)
        for version in incoming.versions:
            self._verify_version(version, incoming.is_marker)
        derived, denials = versions.derive(incoming, incoming.versions)
        if derived != incoming:
            raise errors.RecordUnauthorized(
                next(iter(denials.values()), None)
                or 'the record has changes that no authorized site has signed'
            )

    def _verify_version(self, version: SignedVersion, is_marker: bool) -> None:
        state, site = version.state, version.signer.site
        self._keys.verify(
            codec.signed_text(state, version.for_home, version.endorsed),
            version.signer,
            version.signature,
        )
        validation.check_record(state)
        if state.is_marker != is_marker or (is_marker and not version.is_core):
            raise errors.RecordUnauthorized(
                'only a core site can sign a deletion marker'
            )
        if version.is_core:
            return
        if site in state.context:
            raise errors.RecordUnauthorized(
                'the record has a write without a valid writer ID'
            )
        if denial := authority.record_denial(state, site):
            raise errors.RecordUnauthorized(denial)

    def check_write(
        self, present: Record | None, after: Record, changes: Mapping[str, Any]
    ) -> None:
        """Check that other sites will accept a local write.

        :raises WriteForbidden: this edge site may not make the change;
            (WideningForbidden) but the image's origin or a core site may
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
        base = self._with_signed_home(present)
        denied = authority.denials(base, present, after, self._site, changes)
        denial = (
            authority.record_denial(after, self._site)
            or authority.header_denial(present, after)
            or next(iter(denied.values()), None)
        )
        if denial:
            is_widening = (
                denied
                and access.FIELDS.issuperset(denied)
                and not authority.is_protected(present)
            )
            error = (
                errors.WideningForbidden
                if is_widening
                else errors.WriteForbidden
            )
            raise error.public(
                f'cannot change {describe_name(after.kind)} {after.id} at the '
                f'edge site {self._site}: {denial}'
            )

    def _with_signed_home(self, record: Record) -> Record:
        """Return a stored record with the home that its owners have signed."""
        if record.kind != 'image' or authority.origin_of(record) == self._site:
            return record
        signed = versions.owners_state(record, record.versions)
        return record.with_fields({'home': signed.fields.get('home', {})})

    def may_upload(self, record: Record) -> bool:
        """Return True if other sites will accept this site's upload."""
        return self.role is Role.CORE or authority.may_upload(
            self._with_signed_home(record), self._site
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
            # An edge origin chooses the value of ``requested_by``.
            if not is_core and '/' not in site:
                self._records.undo_log.append(site, after.key, change, now_us)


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
        signed = self._signatures.sign(local)
        if self._is_core and versions.has_unconfirmed_data(signed):
            # Earlier releases did not countersign all uploads and locations.
            signed = self._signatures.countersign(signed)
        local = dataclasses.replace(local, versions=signed.versions)
        demoted = self._signed_before_demotion(local, incoming)
        is_same_record = local.creation == incoming.creation and not (
            local.is_marker or incoming.is_marker
        )
        if demoted and not (is_same_record and self._is_core):
            raise errors.RecordInvalid(
                'the record has the revoked core key of the edge site '
                f"{demoted[0].signer.site}, and needs a core site's signature"
            )
        if local.creation != incoming.creation:
            return self._collide(local, self._unite(None, incoming))
        if not is_same_record:
            return collisions.reconcile(local, incoming)
        merged = self._unite(local, incoming, demoted)
        self._report_undone_changes(local, merged)
        return [merged, *self._lost_uploads(local, merged)]

    def _lost_uploads(self, local: Record, merged: Record) -> Iterator[Record]:
        """Yield a new image for each upload that a merge has undone.

        A core site also saves those that a core site has signed, because their
        site may never return.
        """
        states = (
            [local] if uploads.is_uploader(local, self._records.site) else []
        )
        if self._is_core and uploads.is_complete(merged):
            states += (
                v.state
                for v in merged.versions
                if v.is_core and not uploads.has_same_bytes(v.state, merged)
            )
        for state in states:
            for second in uploads.displace_lost(state, merged):
                if self._may_keep(second, merged):
                    yield second

    def _may_keep(self, second: Record, first: Record) -> bool:
        """Return False for a second upload that peers would reject as an alias
        of the first. It has the same bytes, so no data is lost without it.
        """
        site = self._records.site
        return (
            self._is_core
            or site == authority.origin_of(first)
            or aliases.contents(second).isdisjoint(aliases.contents(first))
            or decisions.may_read(self._records, first, site)
        )

    def _signed_before_demotion(
        self, local: Record, incoming: Record
    ) -> list[SignedVersion]:
        """Return the new versions that an edge site signed with a core key.

        A signature normally outlives the revocation of its key, so that the
        last writes of a retired site take effect. A demoted site can still
        connect, however, and may have kept its core key.
        """
        known = local.versions if local.creation == incoming.creation else ()
        return [
            version
            for version in incoming.versions
            if version.is_core
            and (
                incoming.is_marker
                or version
                in versions.unite(known, [version], reused_dots.find)
            )
            and self._signatures.is_revoked(version)
            and not self._signatures.is_core_site(version.signer.site)
            and not self._signatures.is_core_site(self._sender)
        ]

    def _unite(
        self,
        local: Record | None,
        incoming: Record,
        demoted: Sequence[SignedVersion] = (),
    ) -> Record:
        """Compute a record from the local and the incoming versions.

        :param demoted: core versions that have only the rights of an edge site
        """
        if incoming.is_marker:
            return incoming.content
        edits = [
            dataclasses.replace(v, signer=v.signer._replace(role=Role.EDGE))
            for v in demoted
        ]
        received = [
            *edits,
            *(v for v in incoming.versions if v not in demoted),
        ]
        united = self._unite_versions(local, received)
        for version in {*versions.incomplete(united)}.intersection(received):
            raise errors.RecordUnauthorized(
                f'the version that site {version.signer.site} signed refers '
                'to writes that their own site has not signed'
            )
        merged = versions.derive(incoming, united).record
        if self._is_core and reused_dots.find(united):
            merged = reused_dots.recover(merged)
            self.countersign.add(merged.id)
        if any(v in received and not v.is_core for v in united):
            _check_edge_limits(merged)
            self._check_alias(local, merged)
        if edits or self._should_countersign(merged):
            self.countersign.add(merged.id)
        # This site's signature replaces the versions whose role was changed.
        return self._signatures.countersign(merged) if edits else merged

    def _unite_versions(
        self, local: Record | None, received: versions.Versions
    ) -> versions.Versions:
        """Unite two sets of versions, without losing a write whose dot was
        reused.

        :raises RecordInvalid: this edge site must keep its own versions until
            a core site has recovered such a write
        """
        known = local.versions if local else ()
        united = versions.unite(known, received, reused_dots.find)
        if self._is_core:
            return united
        for site in map(incarnation_site, reused_dots.find(united)):
            # Another edge site must not be able to hold up a record here.
            if local and (
                site == self._records.site
                or self._signatures.is_core_site(site)
            ):
                raise errors.RecordInvalid(
                    f'site {site} has given the same number to two different '
                    'changes of the record. Run "glance-geo audit" at a core '
                    'site, which keeps both changes'
                )
        return versions.unite(known, received)

    def _check_alias(self, local: Record | None, merged: Record) -> None:
        """Reject an image in which an edge site lists others' data."""
        known = [v.state for v in merged.versions if v.is_core]
        known += [local] if local else []
        for version in merged.versions:
            if version.is_core:
                continue
            # Another version may contribute the former ID.
            state = _own_locations(version)
            state.extra = merged.extra
            try:
                denial = decisions.alias_denial(
                    self._records, state, version.signer.site, known
                )
            except errors.UNREADABLE_RECORD as error:
                raise errors.RecordInvalid(
                    f"cannot check the image's locations: {error}"
                ) from error
            if denial:
                raise errors.RecordUnauthorized(denial)

    def _should_countersign(self, merged: Record) -> bool:
        edge_count = sum(not version.is_core for version in merged.versions)
        return (
            self._is_core and edge_count > _MAX_EDGE_VERSIONS
        ) or versions.needs_countersignature(
            merged, self._records.site, self._is_core
        )

    def _report_undone_changes(self, local: Record, merged: Record) -> None:
        """Keep this edge site's changes that a concurrent change forbids."""
        site = self._records.site
        own_writes = versions.writes_of(local.context, site)
        if not own_writes or not any(
            version.signer.site == site and not version.is_core
            for version in local.versions
        ):
            return
        denied = authority.denials(
            merged, merged, local, site, _undone_fields(local, merged, site)
        )
        if denied:
            undone = local.content
            # A removal has no value of its own.
            removal = {
                max(own_writes.items()): Sibling(_latest_reading(local), None)
            }
            undone.fields = {n: local.fields.get(n, removal) for n in denied}
            self._records.quarantine.add(
                UNDONE,
                local.key,
                f'a change of {", ".join(sorted(denied))} at this site was '
                f'undone: {min(denied.values())}',
                codec.encode(undone),
            )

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


def _own_locations(version: SignedVersion) -> Record:
    """Return the locations that the signer of an edge version answers for."""
    state = version.state.content
    state.fields = {
        name: values
        for name, values in state.fields.items()
        if LOCATIONS.has(name)
        and (
            versions.has_owners_rights(version)
            or versions.writes_of(dict([*values]), version.signer.site)
        )
    }
    return state


def _latest_reading(record: Record) -> int:
    values = (v for s in record.fields.values() for v in s.values())
    return max((value.hlc for value in values), default=0)


def _undone_fields(local: Record, merged: Record, site: str) -> list[str]:
    """Return the fields in which a merge has dropped a site's value or
    restored an overwritten one, although no newer value arrived.

    An undone upload is not included, because it becomes a new image.
    """
    undone = []
    for name in local.fields.keys() | merged.fields.keys():
        old, new = (
            state.fields.get(name, {}).keys() for state in (local, merged)
        )
        if (
            name not in ('updated_at', 'home')
            and not uploads.is_upload_field(name)
            and all(covers(local.context, dot) for dot in new)
            and (new - old or versions.writes_of(dict(old - new), site))
        ):
            undone.append(name)
    return undone


def _check_version_count(record: Record) -> None:
    counts = collections.Counter(
        v.signer.site for v in record.versions if not v.is_core
    )
    if max(counts.values(), default=0) > _MAX_VERSIONS_PER_EDGE:
        raise errors.RecordUnauthorized('the record has too many versions')


def _check_edge_limits(merged: Record) -> None:
    _check_version_count(merged)
    if (
        len(merged.context) > _MAX_EDGE_INCARNATIONS
        or 2 * codec.version_cost(merged) > codec.MAX_VERSION_COST
        or merged.kind == 'site'
        and len(codec.encode(merged)) > _MAX_EDGE_SITE_RECORD_BYTES
    ):
        raise errors.RecordUnauthorized(
            'the changes of edge sites would make the record too large'
        )
