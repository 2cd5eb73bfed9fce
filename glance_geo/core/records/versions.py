# SPDX-License-Identifier: Apache-2.0
"""The acceptance rule: computes a record from its signed versions (P10).

A receiver never takes a record's fields from the site that relays it. It
unites the record's signed versions with its own (``unite``), and computes the
fields in three steps (``derive``):

1. Merge the versions of core sites. They may contain anything.
2. Apply the versions of the record's origin, if that is an edge site.
3. Apply the versions of the other edge sites, but only their own writes.

A site-local field takes only the writes of its own site, in place of steps 2
and 3.

``authority`` judges each version by the result of the steps before it. A
forbidden change has no effect. No step looks at the receiver's earlier state,
so sites with the same versions compute the same record. Among honest sites,
it equals the ordinary merge. See ``doc/source/acceptance.rst``.

The functions are pure, and expect verified signatures.
"""

import dataclasses
import functools
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from glance_geo.core.records import (
    authority,
    codec,
    collisions,
    fields,
    uploads,
)
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import (
    NO_SITE,
    REVOKED,
    Context,
    Record,
    Siblings,
    SignedVersion,
    covers,
    includes,
    join,
    join_extra,
    merge_all,
)
from glance_geo.core.topology import incarnation_site

Versions = Sequence[SignedVersion]


class Derivation(NamedTuple):
    """The result of ``derive``.

    :ivar denials: by field name, why a change of that field has no effect
    """

    record: Record
    denials: dict[str, str]


def writes_of(context: Context, site: str) -> Context:
    """Return the entries of a version vector that belong to one site."""
    return dict(
        dot for dot in context.items() if fields.is_written_by(dot, site)
    )


def own_writes(version: SignedVersion) -> Context:
    """Return the version vector of the signer's writes in a version."""
    return writes_of(version.state.context, version.signer.site)


def has_owners_rights(version: SignedVersion) -> bool:
    """Return True if a core site or the record's origin signed a version."""
    origin = authority.origin_of(version.state)
    return version.is_core or version.signer.site == origin


# -- the set of versions ------------------------------------------------------
def unite(
    versions: Versions,
    others: Iterable[SignedVersion],
    contradict: Callable[[Versions], object] = lambda pair: False,
) -> tuple[SignedVersion, ...]:
    """Return the versions of two sets that no other version supersedes.

    :param contradict: returns a true value for a pair of versions that must
        both be kept, whatever their version vectors say
    """

    def replaces(new: SignedVersion, old: SignedVersion) -> bool:
        return _supersedes(new, old) and not contradict((new, old))

    for new in others:
        if not any(replaces(old, new) for old in versions):
            kept = (old for old in versions if not replaces(new, old))
            versions = (*kept, new)
    return tuple(versions)


def _supersedes(new: SignedVersion, old: SignedVersion) -> bool:
    """A core version supersedes every version whose writes it includes. An
    edge version supersedes only the earlier versions of its own site.
    """
    if old.is_core:
        return new.is_core and (_is_later(new, old) or new.state == old.state)
    if not includes(new.state.context, own_writes(old)):
        return False
    return new.is_core or (
        new.signer.site == old.signer.site
        and (own_writes(new) != own_writes(old) or _order(new) >= _order(old))
    )


def _is_later(first: SignedVersion, second: SignedVersion) -> bool:
    a, b = (join(v.state.context, v.state.seen) for v in (first, second))
    # Not even a core site can undo a revocation.
    new, old = (v.state.extra.get(REVOKED, 0) for v in (first, second))
    return a != b and includes(a, b) and new >= old


def _order(version: SignedVersion) -> tuple[int, bytes, str]:
    """Return a sort key that is causal, and the same at every site."""
    state = version.state
    return (
        sum(state.context.values()),
        codec.encode(state),
        version.signer.site,
    )


def _ordered(versions: Iterable[SignedVersion]) -> list[SignedVersion]:
    ordered = list(versions)
    if len(ordered) > 1:
        ordered.sort(key=lambda v: (uploads.completed_at(v.state), _order(v)))
    return ordered


def incomplete(versions: Versions) -> list[SignedVersion]:
    """Return the edge versions that build on writes that nobody has signed.

    An honest site sends every version that its record builds on. Without this
    check, a site could overwrite writes that have not been made yet, or a
    relay could present half of a change (a mix-and-match attack, in the terms
    of The Update Framework).
    """
    signed: Context = functools.reduce(
        join,
        (v.state.seen if v.is_core else own_writes(v) for v in versions),
        {},
    )
    return [
        version
        for version in versions
        if not version.is_core and not includes(signed, version.state.seen)
    ]


# -- computing the record -----------------------------------------------------
def derive(record: Record, versions: Versions) -> Derivation:
    """Compute a record from a set of versions.

    :param record: any state of the record; supplies the key and creation
    """
    core = core_state(record, versions)
    edge = [version for version in versions if not version.is_core]
    if not edge:
        return Derivation(dataclasses.replace(core, versions=(*versions,)), {})
    shared, site_local = _field_names(core, edge)
    owned, denials = _apply_origin(core, versions, shared)
    edits = [
        version
        for version in edge
        if not has_owners_rights(version)
        and not includes(owned.context, own_writes(version))
    ]
    result, edit_denials = _apply(owned, edits, shared)
    local = {
        name: _site_local_values(core, edge, name, site)
        for name, site in site_local.items()
    }
    for name, values in local.items():
        if values != _edited(core, edge, name):
            denials[name] = authority.SITE_LOCAL_DENIAL
    result = result.with_fields(local)
    result.versions = (*versions,)
    return Derivation(result, denials | edit_denials)


def core_state(record: Record, versions: Versions) -> Record:
    """Return the state of a record that core sites have signed (step 1)."""
    states = [v.state for v in _ordered(v for v in versions if v.is_core)]
    if len(states) < 2:
        return (states or [Record(record.kind, record.id, record.creation)])[0]
    missed = uploads.missed_handovers(states)
    states = [
        _with_upload(state, versions) if state in missed else state
        for state in states
    ]
    # An edge site can have two core sites adopt two values that each claim to
    # replace the other. The merge would then leave the field empty.
    merged = merge_all(states)
    lost = set.intersection(*({*s.fields} for s in states)) - {*merged.fields}
    merged = merged.with_fields({n: states[0].fields[n] for n in lost})
    return uploads.keep_home(uploads.keep_first(merged, states))


def _with_upload(handover: Record, versions: Versions) -> Record:
    """Return a signed handover with the upload of the site that it names.

    That upload needs no countersignature to compete with the upload at a core
    site that was restored, and had forgotten the handover.
    """
    edits = [
        version
        for version in versions
        if not version.is_core
        and authority.may_upload(handover, version.signer.site)
    ]
    states = [handover, *(edit.state for edit in edits)]
    names = {n for s in states for n in s.fields if uploads.is_upload_field(n)}
    result = _apply(handover, edits, names).record
    # The other changes of those versions are judged in the later steps.
    return dataclasses.replace(result, context=handover.context)


def owners_state(record: Record, versions: Versions) -> Record:
    """Return the state that core sites and the origin have signed (step 2)."""
    core = core_state(record, versions)
    shared, _ = _field_names(core, [v for v in versions if not v.is_core])
    return _apply_origin(core, versions, shared).record


def _field_names(
    core: Record, edge: Versions
) -> tuple[set[str], dict[str, str]]:
    """Return the shared fields, and the site of each site-local field.

    The first value of a field decides, so no later version can take it over.
    """
    sites: dict[str, str | None] = {}
    for state in (core, *(version.state for version in _ordered(edge))):
        for name in state.fields.keys() - sites.keys():
            value = state.fields[name][min(state.fields[name])].data
            sites[name] = fields.exclusive_writer(state, name, value)
    site_local = {
        name: site
        for name, site in sites.items()
        if site and core.kind == 'image'
    }
    return sites.keys() - site_local.keys(), site_local


def _site_local_values(
    core: Record, edge: Versions, name: str, site: str
) -> Siblings:
    """Apply to one field the versions of its site, and then the origin's.

    The order is fixed, so that the origin is judged by what it displaces.
    """
    signed = values = core.fields.get(name, {})
    allowed: list[SignedVersion] = []
    for signer in (site, authority.origin_of(core) or site):
        edits = _ordered(v for v in edge if v.signer.site == signer)
        wanted = _edited(core, allowed + edits, name)
        if authority.may_change_site_local(
            core, signer, name, signed | values, wanted
        ):
            allowed, values = allowed + edits, wanted
    return values


def _apply_origin(
    core: Record, versions: Versions, names: Collection[str]
) -> Derivation:
    own = [v for v in versions if has_owners_rights(v) and not v.is_core]
    result, denials = _apply(core, own, names)
    for version in own:
        result.context = join(result.context, version.state.context)
        if not any(other.is_core for other in versions):
            entries = authority.initial_entries(version.state)
            result.extra = join_extra(result.extra, entries)
    return Derivation(uploads.keep_home(result), denials)


def _apply(
    base: Record, edits: Versions, names: Collection[str]
) -> Derivation:
    """Apply the allowed changes of edge versions to some fields of a state."""
    result = dataclasses.replace(base)
    allowed: dict[str, list[SignedVersion]] = {name: [] for name in names}
    reasons: dict[str, str] = {}
    for edit in _ordered(edits):
        wanted = {
            name: _edited(base, [*allowed[name], edit], name) for name in names
        }
        denied = authority.denials(
            base, result, result.with_fields(wanted), edit.signer.site, names
        )
        for name in wanted.keys() - denied.keys():
            allowed[name].append(edit)
        result = result.with_fields(
            {name: wanted[name] for name in wanted.keys() - denied.keys()}
        )
        result.context = join(result.context, own_writes(edit))
        reasons = denied | reasons
    return Derivation(
        result,
        {
            name: reason
            for name, reason in sorted(reasons.items())
            if result.fields.get(name, {}) != _edited(base, edits, name)
        },
    )


def _edited(base: Record, edits: Versions, name: str) -> Siblings:
    """Return the values of one field after some edits."""
    values = base.fields.get(name, {})
    edits = [edit for edit in edits if not _is_outdated(base, edit, name)]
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


def _is_outdated(base: Record, edit: SignedVersion, name: str) -> bool:
    """Return True if the base has dropped all values that an edit has in a
    field. The edit then does not remove the values that those had replaced.
    """
    dots = edit.state.fields.get(name, ())
    kept = base.fields.get(name, ())
    return bool(dots) and all(
        covers(base.context, dot) and dot not in kept for dot in dots
    )


def _added(base: Record, edit: SignedVersion, name: str) -> Siblings:
    """Return an edit's new values. The origin may adopt those of others."""
    return {
        dot: value
        for dot, value in edit.state.fields.get(name, {}).items()
        if not covers(base.context, dot)
        and (
            has_owners_rights(edit)
            or fields.is_written_by(dot, edit.signer.site)
        )
    }


def needs_countersignature(record: Record, site: str, is_core: bool) -> bool:
    """Return True if a site should sign the versions of others as its own.

    Versions are judged by the state that the steps before them produce. An
    upload, a location, a handover or a restriction therefore binds other edge
    sites only after the origin or a core site has signed it.
    """
    cores = [version.state for version in record.versions if version.is_core]
    if is_core and uploads.missed_handovers(cores):
        return True
    if len(cores) == len(record.versions) or not (
        is_core or site == authority.origin_of(record)
    ):
        return False
    owned = owners_state(record, record.versions)
    if authority.restricts(owned, record):
        return True
    if not is_core:
        return uploads.content(record) != uploads.content(owned)
    denials = derive(record, record.versions).denials
    return bool(denials) or has_unconfirmed_data(record)


def has_unconfirmed_data(record: Record) -> bool:
    """Return True if no core site has signed an upload or a new location."""
    signed = core_state(record, record.versions)
    return uploads.content(record) != uploads.content(signed) or any(
        map(LOCATIONS.has, record.fields.keys() - signed.fields.keys())
    )


# -- records without signatures -----------------------------------------------
def anonymize(displaced: Record, site: str) -> Record:
    """Prepare a record that has lost its signatures for signing at an edge.

    The signatures are lost when a key collision renames the record. Writes of
    other sites than ``site`` and the origin become writes of no site, which
    the origin may sign. Their site-local values are dropped.
    """
    kept = {site, authority.origin_of(displaced)}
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
    result = displaced.with_fields(renamed)
    result.context = {
        names.get(name, name): counter
        for name, counter in displaced.context.items()
    }
    return result


def reconcile_trusted(local: Record | None, incoming: Record) -> list[Record]:
    """Call ``collisions.reconcile``, and keep the versions of both records."""
    results = collisions.reconcile(local, incoming)
    if (
        local is not None
        and local.creation == incoming.creation
        and not results[0].is_marker
    ):
        results[0].versions = unite(local.versions, incoming.versions)
    return results
