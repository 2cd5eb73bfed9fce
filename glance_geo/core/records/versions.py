# SPDX-License-Identifier: Apache-2.0
"""Computes a record from the versions that its writers signed (P10).

A receiver never takes a record's fields from the site that relays it. It
unites the record's signed versions with its own, and computes the fields:

1. The *authoritative* versions, those of core sites and of the record's home,
   are merged into the *base*.
2. Each other version is an *edit* by an edge site. Only the signer's own
   changes are applied to the base, and only if ``authority`` allows them.

The result depends only on the set of versions, so all sites converge. Among
honest sites it equals the ordinary merge. A version is dropped when a later
one makes it redundant, so most records have one. See decision 0024.

The functions are pure, and expect verified signatures.
"""

import collections
import dataclasses
import functools
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.records import (
    access,
    authority,
    codec,
    collisions,
    fields,
)
from glance_geo.core.records.record import (
    NO_SITE,
    REVOKED,
    Context,
    Dot,
    Record,
    Siblings,
    SignedVersion,
    covers,
    includes,
    join,
    merge_all,
)
from glance_geo.core.topology import incarnation_site

# An honest site has concurrent versions only after a restore.
MAX_VERSIONS_PER_SITE = 8

Versions = Sequence[SignedVersion]


class Derivation(NamedTuple):
    """The result of ``derive``.

    :ivar denials: by field name, why an edit of that field has no effect
    """

    record: Record
    denials: dict[str, str]


class Admission(NamedTuple):
    """The result of ``admit``.

    :ivar refused: the versions whose signers exceeded their authority, each
        with the reason
    """

    versions: Versions
    refused: Sequence[tuple[SignedVersion, str]]


def writes_of(context: Context, site: str) -> Context:
    """Return the entries of a version vector that belong to one site."""
    return dict(
        dot for dot in context.items() if fields.is_written_by(dot, site)
    )


def own_writes(version: SignedVersion) -> Context:
    """Return the version vector of the signer's writes in a version."""
    return writes_of(version.state.context, version.signer.site)


def _is_later(first: SignedVersion, second: SignedVersion) -> bool:
    a, b = (join(v.state.context, v.state.seen) for v in (first, second))
    # Not even a core site can undo a revocation.
    new, old = (v.state.extra.get(REVOKED, 0) for v in (first, second))
    return a != b and includes(a, b) and new >= old


# -- computing the record -----------------------------------------------------
def _heads(versions: Versions) -> list[SignedVersion]:
    """Return the latest authoritative versions. The earlier ones are kept only
    to prove how the home has changed.
    """
    authoritative = [v for v in versions if v.is_authoritative]
    return _ordered(
        version
        for version in authoritative
        if not any(
            other is not version and _is_later(other, version)
            for other in authoritative
        )
    )


def _ordered(versions: Iterable[SignedVersion]) -> list[SignedVersion]:
    """Sort versions in the same way at every site: core sites first, because
    the first value of a reused dot wins, and otherwise in causal order.
    """
    ordered = list(versions)
    if len(ordered) > 1:
        ordered.sort(
            key=lambda version: (
                not version.is_core,
                sum(version.state.context.values()),
                codec.encode(version.state),
                version.signer.site,
            )
        )
    return ordered


def base_of(
    record: Record, versions: Versions, witnesses: Versions = ()
) -> Record:
    """Merge the authoritative versions of a record.

    :param record: supplies the key and creation if there is no such version
    :param witnesses: further versions that can prove who wrote a value
    """
    states = []
    for head in _heads(versions):
        unproven = [*_unproven(head, [*versions, *witnesses])]
        proven = {name: dict(head.state.fields[name]) for name, _ in unproven}
        for name, dot in unproven:
            del proven[name][dot]
        states.append(_with_fields(head.state, proven))
    if len(states) < 2:
        return (states or [Record(record.kind, record.id, record.creation)])[0]
    # An edge site can have two authorities adopt two values that each claim to
    # replace the other. The merge would then leave the field empty.
    merged = merge_all(states)
    lost = set.intersection(*({*s.fields} for s in states)) - {*merged.fields}
    return _with_fields(merged, {n: states[0].fields[n] for n in lost})


def _unproven(
    version: SignedVersion, versions: Versions
) -> Iterator[tuple[str, Dot]]:
    """Yield the values in a version that their writer has not signed.

    Only a core site can sign for other sites.
    """
    if version.is_core:
        return
    for name, values in version.state.fields.items():
        for dot, value in values.items():
            if not dot[0].startswith(NO_SITE) and not any(
                (other.is_core or fields.is_written_by(dot, other.signer.site))
                and other.state.fields.get(name, {}).get(dot) == value
                for other in versions
            ):
                yield name, dot


def _with_fields(record: Record, changed: dict[str, Siblings]) -> Record:
    return dataclasses.replace(
        record,
        fields={
            name: siblings
            for name, siblings in {**record.fields, **changed}.items()
            if siblings
        },
    )


def has_core_home(versions: Versions) -> bool:
    """Return True if a core site has signed that the home is a core site."""
    return any(v.is_core and v.for_home for v in _heads(versions))


def _added(base: Record, edit: SignedVersion, name: str) -> Siblings:
    return {
        dot: value
        for dot, value in edit.state.fields.get(name, {}).items()
        if not covers(base.context, dot)
        and fields.is_written_by(dot, edit.signer.site)
    }


def _edited(base: Record, edits: Versions, name: str) -> Siblings:
    """Return the values of one field after some edits."""
    values = base.fields.get(name, {})
    for edit in edits:
        values = {**_added(base, edit, name), **values}
    return {
        dot: values[dot]
        for dot in sorted(values)
        if all(
            dot in edit.state.fields.get(name, ())
            or not covers(edit.state.context, dot)
            for edit in edits
        )
    }


def _widening_denials(base: Record, edits: Versions) -> list[str | None]:
    """Check each edit together with the allowed edits before it, because two
    harmless edits can widen access in combination.
    """
    allowed: list[SignedVersion] = []
    denials = []
    for edit in edits:
        placement = {
            name: _edited(base, [*allowed, edit], name)
            for name in access.FIELDS
        }
        denials.append(
            authority.widening_denial(base, _with_fields(base, placement))
        )
        if denials[-1] is None:
            allowed.append(edit)
    return denials


def derive(record: Record, versions: Versions) -> Derivation:
    """Compute a record from admitted versions.

    :param record: any state of the record; supplies the key and creation
    """
    base = base_of(record, versions)
    edits = _ordered(
        version
        for version in versions
        if not version.is_authoritative
        and not includes(base.context, own_writes(version))
    )
    result = dataclasses.replace(base, versions=tuple(versions))
    if not edits:
        return Derivation(result, {})
    is_locked = authority.is_protected(base) and has_core_home(versions)
    widening = _widening_denials(base, edits)
    changed, denials = {}, {}
    names = set(base.fields).union(*(edit.state.fields for edit in edits))
    for name in sorted(names):
        requested = _edited(base, edits, name)
        reasons = [
            authority.field_denial(
                base,
                edit.signer.site,
                name,
                _added(base, edit, name).values(),
                is_locked,
            )
            or (widens if name in access.FIELDS else None)
            for edit, widens in zip(edits, widening, strict=True)
        ]
        allowed = [e for e, no in zip(edits, reasons, strict=True) if not no]
        changed[name] = _edited(base, allowed, name)
        if changed[name] != requested:
            denials[name] = next(filter(None, reasons))
    for edit in edits:
        result.context = join(result.context, own_writes(edit))
    return Derivation(_with_fields(result, changed), denials)


def needs_countersignature(record: Record) -> bool:
    """Return True if the home or a core site should sign a record again.

    Edits are checked against the base, so a restriction that an edit adds
    binds other edge sites only after it has become part of the base.
    """
    if all(version.is_authoritative for version in record.versions):
        return False
    base = base_of(record, record.versions)
    return (
        authority.is_protected(record) > authority.is_protected(base)
        or authority.widening_denial(record, base) is not None
        or bool(derive(record, record.versions).denials)
    )


def anonymize(displaced: Record, site: str) -> Record:
    """Prepare a record that has lost its signatures for signing at an edge.

    The signatures are lost when a key collision renames the record. Writes of
    other sites than ``site`` and the creator become writes of no site, which
    the home may sign. Their site-local values are dropped.
    """
    assert displaced.creation is not None
    kept = {site, displaced.creation.site}
    names = {
        name: NO_SITE + name
        for name in displaced.seen
        if incarnation_site(name) not in kept
    }
    renamed = {
        field: {
            (names.get(name, name), counter): value
            for (name, counter), value in siblings.items()
            if name not in names
            or not fields.exclusive_writer(displaced, field, value.data)
        }
        for field, siblings in displaced.fields.items()
    }
    result = _with_fields(displaced, renamed)
    result.context = {
        names.get(name, name): counter
        for name, counter in displaced.context.items()
    }
    return result


# -- uniting sets of versions -------------------------------------------------
def _supersedes(new: SignedVersion, old: SignedVersion) -> bool:
    if old.is_core:
        return new.is_core and (
            _is_later(new, old)
            or (new.state == old.state and new.for_home >= old.for_home)
        )
    if not includes(new.state.context, own_writes(old)):
        return False
    return new.is_core or (
        new.signer.site == old.signer.site
        and new.for_home >= old.for_home
        and (_is_later(new, old) or new.state == old.state)
    )


def _is_superseded(version: SignedVersion, versions: Versions) -> bool:
    return any(_supersedes(other, version) for other in versions)


def _is_redundant(version: SignedVersion, others: Versions) -> bool:
    """Return True if a version is superseded, and is not the only proof of a
    value that an edge home has adopted.
    """
    later = [other for other in others if _supersedes(other, version)]
    return bool(later) and (
        any(other.is_core for other in later)
        or all(
            {*_unproven(head, others)}
            == {*_unproven(head, [*others, version])}
            for head in _heads(others)
        )
    )


def add(versions: Versions, new: SignedVersion) -> Versions:
    """Add an admitted version to a set, and drop the redundant versions."""
    if _is_redundant(new, versions):
        return versions
    kept = [*versions, new]
    for old in versions:
        if new.is_authoritative or old.signer.site == new.signer.site:
            others = [version for version in kept if version is not old]
            kept = others if _is_redundant(old, others) else kept
    return kept


def reconcile_trusted(local: Record | None, incoming: Record) -> list[Record]:
    """Call ``collisions.reconcile``, and keep the versions of both records."""
    results = collisions.reconcile(local, incoming)
    if (
        local is not None
        and local.creation == incoming.creation
        and not results[0].is_marker
    ):
        known: Versions = local.versions
        results[0].versions = tuple(
            functools.reduce(add, incoming.versions, known)
        )
    return results


def most_versions_of_one_edge(versions: Versions) -> int:
    """Return the highest number of versions that one edge site has signed."""
    counts = collections.Counter(
        version.signer.site for version in versions if not version.is_core
    )
    return max(counts.values(), default=0)


def admit(local: Versions, incoming: Record) -> Admission:
    """Unite the local versions of a record with those from a peer.

    A claim to be the home is checked against the local versions, and not
    against those that the peer chose to present. A former home therefore
    cannot use an old proof (a rollback attack, in the terms of The Update
    Framework).

    :raises RecordUnauthorized: a version arrived without the versions that it
        builds on (a mix-and-match attack), so it cannot be judged
    """
    versions = local
    pending = _ordered(incoming.versions)
    refused, superseded = [], []
    while pending:
        base = base_of(incoming, versions, incoming.versions)
        version = min(pending, key=lambda v: _admission_order(v, base))
        pending = [other for other in pending if other is not version]
        if _is_superseded(version, versions):
            superseded.append(version)
        elif denial := _denial(version, base, versions, incoming.versions):
            refused.append((version, denial))
        else:
            versions = add(versions, version)
    admission = Admission(functools.reduce(add, superseded, versions), refused)
    _check_complete(incoming, local, admission)
    return admission


def _admission_order(version: SignedVersion, base: Record) -> tuple[bool, ...]:
    """Order versions so that each home is admitted before its successor."""
    return (
        not version.is_core,
        not version.for_home,
        version.signer.site != authority.home_of(base),
    )


def _denial(
    version: SignedVersion,
    base: Record,
    versions: Versions,
    witnesses: Versions,
) -> str | None:
    if version.is_core:
        return None
    site, united = version.signer.site, add(versions, version)
    if most_versions_of_one_edge(united) > MAX_VERSIONS_PER_SITE:
        return 'the site has signed too many concurrent versions'
    if not version.for_home:
        return authority.record_denial(base, site)
    heads = _heads(versions)
    if any(_is_later(head, version) for head in heads):
        return None  # Other sites may need it as the proof of a handover.
    if site != authority.home_of(base):
        return "the site is not the record's home"
    after = base_of(base, united, witnesses)
    if not heads:
        base = dataclasses.replace(
            base, extra=authority.initial_entries(after)
        )
    return authority.header_denial(base, after) or authority.home_denial(
        base, after
    )


def _check_complete(
    incoming: Record, local: Versions, admission: Admission
) -> None:
    versions, refused = admission
    heads = _heads(versions)
    if incoming.creation is not None and not heads:
        raise errors.RecordUnauthorized(
            'neither its home nor a core site has signed the record'
        )
    judged = [*versions, *(version for version, _ in refused)]
    signed: Context = {}
    endorsed: Context = {}
    cores = [version.state.context for version in versions if version.is_core]
    for version in judged:
        context = version.state.context
        signed = join(
            signed, context if version.is_core else own_writes(version)
        )
        if version.is_authoritative and version in versions:
            endorsed = join(endorsed, context)
    is_displaced = collisions.MOVED_FROM in incoming.extra
    for version in judged:
        state = version.state
        if not (version.is_core or version in local) and not (
            includes(signed, state.seen if is_displaced else state.context)
            and includes(endorsed, version.endorsed)
            # A core site may have replaced the value, and its proof with it.
            and all(
                any(covers(context, dot) for context in cores)
                for _, dot in _unproven(version, versions)
                if version in heads
            )
        ):
            raise errors.RecordUnauthorized(
                f'the version that site {version.signer.site} signed refers '
                'to writes that their own site has not signed'
            )
