# SPDX-License-Identifier: Apache-2.0
"""Rotates the keys that sign image locations, without downtime.

The key file contains both the old and the new key until every site has it, so
all sites can verify locations throughout the rotation.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from glance_geo.conf import location_keys
from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.status import LocationKeysStatus
from glance_geo.operations import agents

FILE = 'location.keys'
"""Name of the key file, in the CA directory and at each site."""


@dataclasses.dataclass(frozen=True)
class LocationKeyStatus:
    """A site's keys for signing image locations, and the state of their
    rotation.

    :ivar signs: ID of the signing key; None if the site has no key
    :ivar accepted: IDs of all accepted keys, signing key first
    :ivar mismatches: site -> how its keys differ from this site's
    :ivar next: instructions for the operator's next step
    """

    signs: str | None
    accepted: Sequence[str]
    mismatches: Mapping[str, Any]
    next: str


def get_status(agent: AgentCalls) -> LocationKeyStatus:
    """Return this site's location signing keys, and the sites whose keys
    differ.
    """
    status = agents.get_status(agent).location_keys
    return LocationKeyStatus(
        next(iter(status.accepted), None),
        status.accepted,
        status.mismatches,
        _next_step(status),
    )


def _next_step(status: LocationKeysStatus) -> str:
    """Return instructions for the next step of a key rotation."""
    if status.error:
        return f'Fix the key file: {status.error}.'
    mismatches = status.mismatches.values()
    if any('unreported' in mismatch for mismatch in mismatches):
        return (
            'Check the sites that are "unreported" first: they have not '
            'reported their location keys. Run "glance-geo check" there.'
        )
    if mismatches:
        return (
            f'Copy {FILE} from the CA directory to each of the sites that '
            'differ, or to this site if its file is out of date.'
        )
    _, *old = status.accepted
    if old:
        return (
            'Every site has the new key. Remove the old key with '
            f'"glance-geo keys rotate --ca-dir DIR --remove {old[0]}".'
        )
    return (
        'Nothing to do: every site has only this key. To rotate it, run '
        '"glance-geo keys rotate --ca-dir DIR" on the host that has the CA.'
    )


@dataclasses.dataclass(frozen=True)
class KeyFile:
    """The file of keys that sign image location URLs, after a key rotation.

    :ivar signs: ID of the key that signs new locations
    :ivar accepted: IDs of all keys whose signatures are accepted, signing key
        first
    :ivar next: instructions for the operator's next step
    """

    file: str
    signs: str
    accepted: Sequence[str]
    next: str


def rotate(path: Path) -> KeyFile:
    """Start a rotation of the keys that sign image location URLs.

    Adds a new signing key to the key file, and keeps the old key. Does nothing
    if the file already has more than one key, so it is safe to run again.

    :raises ConfigurationInvalid: the file cannot be read or written
    """

    def with_new(text: str, keys: Mapping[str, bytes]) -> str:
        if len(keys) > 1:
            return text
        return location_keys.add_key(text, location_keys.new_key_id())

    return _change(path, with_new)


def remove(path: Path, key: str) -> KeyFile:
    """Remove a key from the file of keys that sign image location URLs.

    :param key: ID of the key
    :raises ConfigurationInvalid: the key does not exist or is the only one, or
        the file cannot be read or written
    """

    def without(text: str, keys: Mapping[str, bytes]) -> str:
        if key not in keys:
            raise errors.ConfigurationInvalid(
                f'{path} has no key {key}; its keys are: {", ".join(keys)}'
            )
        if len(keys) == 1:
            raise errors.ConfigurationInvalid(
                f'{key} is the only key in {path}: add a new key first, by '
                'running the same command without --remove'
            )
        return location_keys.remove_key(text, key)

    return _change(path, without)


def _change(
    path: Path, change: Callable[[str, Mapping[str, bytes]], str]
) -> KeyFile:
    """Modify a key file.

    :param change: receives the file's text and its keys, and returns the new
        text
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
            f' Then remove the old key {old[0]} with --remove {old[0]}, and '
            'copy the file again. If the old key may be compromised, remove '
            'it before you copy the file.'
        )
    return KeyFile(str(path), signs, [signs, *old], step)
