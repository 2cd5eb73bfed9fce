# SPDX-License-Identifier: Apache-2.0
"""Recovers two different writes that have the same dot.

A site reuses a dot if it does not notice a rollback, as after a database
failover under release 0.10.0. Each version of the record then seems to have
overwritten the other's values, so a merge would drop some or all of them.

The merge is not changed. Instead, a core site gives the values of each version
dots of their own, and signs the result, which supersedes both versions. The
new dots are derived from the values, so all core sites compute the same ones.

An edge version is evidence only of its own site's writes, and its changes are
judged as usual. A stolen site thus gains nothing that two concurrent writes
would not give it.
"""

import dataclasses

from glance_geo.core.records import digests, fields, versions
from glance_geo.core.records.record import (
    NO_SITE,
    Context,
    Dot,
    Record,
    Sibling,
    SignedVersion,
    covers,
    join,
)
from glance_geo.core.topology import REISSUED, incarnation_site

# A forged name must not make a derived one too long to be valid.
_MAX_SITE_LENGTH = 200

_Write = dict[str, Sibling]
"""The values that remain of one write, by field name."""


def _answers_for(version: SignedVersion, dot: Dot) -> bool:
    return version.is_core or fields.is_written_by(dot, version.signer.site)


def _writes(version: SignedVersion) -> dict[Dot, _Write]:
    """Return the values that can show a reuse, which ``recover`` all moves."""
    writes: dict[Dot, _Write] = {}
    for name, siblings in version.state.fields.items():
        for dot, value in siblings.items():
            if _answers_for(version, dot) and not (
                dot[0].startswith(NO_SITE)
                or fields.exclusive_writer(version.state, name, value.data)
            ):
                writes.setdefault(dot, {})[name] = value
    return writes


def _differ(a: _Write, b: _Write) -> bool:
    """Return True unless both sets of values can stem from one write."""
    return {value.hlc for value in a.values()}.isdisjoint(
        value.hlc for value in b.values()
    ) or any(a[name] != b[name] for name in a.keys() & b.keys())


def find(signed: versions.Versions) -> Context:
    """Return, by incarnation, the lowest counter that names two writes."""
    known: dict[Dot, _Write] = {}
    reused: Context = {}
    for version in signed:
        for dot, write in _writes(version).items():
            if _differ(known.setdefault(dot, write), write):
                reused[dot[0]] = min(dot[1], reused.get(dot[0], dot[1]))
    return reused


def recover(record: Record) -> Record:
    """Return a record in which the writes with reused dots are concurrent.

    No value keeps a reused dot, so the result conflicts with no version. It
    has the same versions, which a core site's signature must replace.

    :param record: the record that ``versions.derive`` has computed
    """
    reused = find(record.versions)
    # Otherwise an edge site could revive, with a core site's authority, its
    # old values that only one of two concurrent core versions has overwritten.
    among_cores = find([v for v in record.versions if v.is_core])
    originals: dict[str, str] = {}
    branches = []
    for version in record.versions:
        state = version.state.copy()
        for dot in (among_cores if version.is_core else reused).items():
            if covers(state.context, dot) and _answers_for(version, dot):
                originals[_branch(state, *dot)] = dot[0]
        branches.append(dataclasses.replace(version, state=state))
    result = versions.derive(record, branches).record.copy()
    for dot in reused.items():
        result.context[dot[0]] = record.context[dot[0]]
        originals[_branch(result, *dot)] = dot[0]
    for name, siblings in result.fields.items():
        for dot in sorted(dot for dot in siblings if dot[0] in originals):
            value = siblings.pop(dot)
            # Peers accept a site-local value only with its site's own dot.
            is_local = fields.exclusive_writer(result, name, value.data)
            new = originals[dot[0]] if is_local else REISSUED + dot[0]
            siblings[new, dot[1]] = value
    reissued = {REISSUED + name: result.context[name] for name in originals}
    result.context = join(record.context, reissued)
    result.versions = record.versions
    return result


def _branch(state: Record, old: str, first: int) -> str:
    """Move the writes of ``old`` from ``first`` on to a new incarnation of the
    same site, in place, and return its name.
    """
    moved = Record('', '', None, {old: state.context[old]})
    for name, siblings in state.fields.items():
        for dot in [d for d in siblings if d[0] == old and d[1] >= first]:
            moved.fields.setdefault(name, {})[dot] = siblings.pop(dot)
    site = incarnation_site(old)[:_MAX_SITE_LENGTH]
    new = f'{site}.{digests.digest(moved).hex()}'
    state.context |= {new: state.context[old], old: first - 1}
    for name, siblings in moved.fields.items():
        state.fields[name] |= {(new, dot[1]): v for dot, v in siblings.items()}
    return new
