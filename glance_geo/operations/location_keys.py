# SPDX-License-Identifier: Apache-2.0
"""Changing the keys that sign image locations, without a moment at which some
site can't check one."""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from glance_geo.conf import location_keys
from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls

FILE = 'location.keys'
"""The name of the file in an authority's folder, and at each site."""


@dataclasses.dataclass(frozen=True)
class SiteKeys:
    """The keys that a site has, and how far a change of them is.

    :ivar signs: the id of the key that signs; None: the site has none
    :ivar accepted: id -> fingerprint of all keys, the one that signs first
    :ivar differ: site -> what is other there
    :ivar next: what is to be done next
    """

    signs: str | None
    accepted: Mapping[str, str]
    differ: Mapping[str, Any]
    next: str


def standing(agent: AgentCalls) -> SiteKeys:
    """Return which keys a site has, and which other sites have others."""
    found = agent.call('/status', {})['location_keys']
    return SiteKeys(
        next(iter(found['accepted']), None),
        found['accepted'],
        found['mismatches'],
        _next_step(found),
    )


def _next_step(standing: Mapping[str, Any]) -> str:
    """Return the next step of a change of keys.

    :param standing: ``location_keys`` of its status
    """
    if standing['error']:
        return f'Mend the file: {standing["error"]}.'
    differ = standing['mismatches'].values()
    if any('unreported' in how for how in differ):
        return (
            'Check the sites that are "unreported" first: they have not reported '
            'their location keys. Run "glance-geo check" there.'
        )
    if differ:
        return (
            f"Copy {FILE} from the authority's folder to each of the "
            f'sites that differ, or to this one, if it is the one behind.'
        )
    _, *old = standing['accepted']
    if old:
        return (
            f'Every site has the new key. Take out the old: "glance-geo '
            f'keys rotate --ca-dir DIR --remove {old[0]}".'
        )
    return (
        'Nothing: every site has this key alone. To change it: '
        '"glance-geo keys rotate --ca-dir DIR", where the authority is.'
    )


@dataclasses.dataclass(frozen=True)
class KeyFile:
    """An authority's file of keys, once it was changed.

    :ivar signs: the id of the key that signs
    :ivar accepted: the ids of all keys, the one that signs first
    :ivar next: what is to be done next
    """

    file: str
    signs: str
    accepted: Sequence[str]
    next: str


def rotate(path: Path) -> KeyFile:
    """Put a new key that signs into a file which has one; may be repeated:
    while there are two, nothing is changed.

    :raises ConfigurationInvalid: the file can't be read or written
    """

    def with_new(text: str, keys: Mapping[str, bytes]) -> str:
        if len(keys) > 1:
            return text
        return location_keys.add_key(text, location_keys.new_key_id())

    return _change(path, with_new)


def remove(path: Path, key: str) -> KeyFile:
    """Take a key out of a file.

    :raises ConfigurationInvalid: it has no such key, or no other; or can't be
        read or written
    """

    def without(text: str, keys: Mapping[str, bytes]) -> str:
        if key not in keys:
            raise errors.ConfigurationInvalid(
                f'{path} has no key {key}: {", ".join(keys)}'
            )
        if len(keys) == 1:
            raise errors.ConfigurationInvalid(
                f'{key} is the only key in {path}: make another one first, '
                f'with the same command without --remove'
            )
        return location_keys.remove_key(text, key)

    return _change(path, without)


def _change(
    path: Path, change: Callable[[str, Mapping[str, bytes]], str]
) -> KeyFile:
    """Change a file of keys.

    :param change: given its text and its keys, returns the new text
    """
    try:
        text = path.read_text()
        changed = change(text, location_keys.parse(text, str(path)))
        if changed != text:
            location_keys.replace(path, changed)
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'{path}: {error.strerror}'
        ) from error
    signs, *old = location_keys.parse(changed, str(path))
    step = (
        f'Copy {path} to /etc/glance-geo at each site, in any order; nothing '
        f'has to be restarted.'
    )
    if old:
        step += (
            f' Then take {old[0]} out with --remove {old[0]}, and copy the '
            f'file again; or take it out before you copy, if somebody else '
            f'may have it.'
        )
    return KeyFile(str(path), signs, [signs, *old], step)
