# SPDX-License-Identifier: Apache-2.0
"""Placement of images that do not say it themselves, by lines that an operator
wrote: pure functions.

What fits an image is written into its record where it is created, since other
sites may have other lines. It is no property of the image: Nova and Cinder
would hand that on to snapshots, and users may not be allowed to set it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.placement import policy

FIELD = 'placement_default'
"""The field of an image's record."""
# All sites refuse a longer reason.
_LONGEST = 128
TAG = 'tag'
"""The condition that matches an image with a given tag."""
_FLAGS = ('protected', 'os_hidden')
_CHOICES = {
    'visibility': ('public', 'community', 'shared', 'private'),
    **dict.fromkeys(_FLAGS, ('true', 'false')),
}
# These attributes have no useful value when the default is chosen.
_UNKNOWN_AT_CREATION = (
    'checksum',
    'created_at',
    'os_hash_algo',
    'os_hash_value',
    'size',
    'status',
    'stores',
    'updated_at',
    'virtual_size',
)


@dataclasses.dataclass(frozen=True)
class DefaultPlacement:
    """A line that says where some images are to be.

    :ivar asks: attributes and properties that an image must have, with their
        values; none: it is for all
    :ivar sets: properties of placement, with their values
    """

    asks: Mapping[str, str]
    sets: Mapping[str, str]

    def fits(self, image: Mapping[str, Any]) -> bool:
        """Return True if an image meets all conditions.

        :param image: its attributes and properties, and ``tags`` as a list
        """
        return all(
            _matches(image, name, value) for name, value in self.asks.items()
        )


def _matches(image: Mapping[str, Any], name: str, value: str) -> bool:
    if name == TAG:
        return value in image.get('tags', ())
    if name in _FLAGS:
        return bool(image.get(name)) is (value.lower() == 'true')
    return image.get(name) is not None and str(image[name]) == value


def _check_condition(name: str, value: str) -> None:
    """Raise ValueError for a condition that no image can meet."""
    if name == 'tags':
        raise ValueError(f'write {TAG}={value} to match a tag')
    if name in _UNKNOWN_AT_CREATION:
        raise ValueError(
            f'{name} can not be matched: the default is chosen when an image '
            f'is created'
        )
    choices = _CHOICES.get(name)
    if choices and (value.lower() if name in _FLAGS else value) not in choices:
        raise ValueError(f'{name} must be one of {", ".join(choices)}')
    if name in ('min_disk', 'min_ram') and not value.isdecimal():
        raise ValueError(f'{name} must be a number')


def parse(line: str) -> DefaultPlacement:
    """Return what a line says: ``image_type=snapshot geo_policy=local``.

    :raises ValueError: it says nothing that can be meant
    """
    pairs = dict[str, str]()
    for part in line.split():
        name, equals, value = part.partition('=')
        if not (name and equals and value):
            raise ValueError(f'{part!r} is not NAME=VALUE')
        if name in pairs:
            raise ValueError(f'{name} is there twice')
        pairs[name] = value
    sets = {
        name: value
        for name, value in pairs.items()
        if name.startswith(policy.PREFIX)
    }
    if not sets:
        raise ValueError(
            f'{line!r} sets none of {", ".join(policy.PROPERTIES)}'
        )
    # Which sites there are is not known yet.
    wrong = policy.misspelt(sets, {})
    if wrong is not None:
        raise ValueError(wrong)
    found = DefaultPlacement(
        {name: value for name, value in pairs.items() if name not in sets},
        sets,
    )
    for name, value in found.asks.items():
        _check_condition(name, value)
    text = _asked(found)
    if len(text) > _LONGEST or not text.isprintable():
        raise ValueError(
            f'what {line!r} asks for has more than {_LONGEST} characters, or '
            f'some that can not be shown'
        )
    return found


def _asked(found: DefaultPlacement) -> str:
    return ' '.join(f'{name}={value}' for name, value in found.asks.items())


def document(
    defaults: Iterable[DefaultPlacement], image: Mapping[str, Any], site: str
) -> dict[str, Any] | None:
    """Return what a record tells of the first line that fits an image; None:
    none does.

    :param image: its attributes and properties
    :param site: whose lines they are
    """
    for each in defaults:
        if each.fits(image):
            found = {'site': site, 'sets': {**each.sets}}
            return {**found, 'asks': _asked(each)} if each.asks else found
    return None


def _missing(found: Any, properties: Mapping[str, str]) -> dict[str, str]:
    """Return what a record's default sets that the image does not.

    Malformed values are ignored.
    """
    sets = found.get('sets') if isinstance(found, Mapping) else None
    if not isinstance(sets, Mapping):
        return {}
    return {
        name: sets[name]
        for name in policy.PROPERTIES
        if name not in properties and isinstance(sets.get(name), str)
    }


def applied(
    found: Mapping[str, Any] | None, properties: Mapping[str, str]
) -> Mapping[str, str]:
    """Return an image's properties, with those of placement that it has by
    default.

    :param found: the record's field
    """
    return {**_missing(found, properties), **properties}


def origin(
    found: Mapping[str, Any] | None, properties: Mapping[str, str]
) -> str | None:
    """Return which of an image's placement is by default, and by whose; None:
    it says all itself."""
    names = _missing(found, properties)
    if not found or not names:
        return None
    asks = found.get('asks')
    return (
        f'{", ".join(names)}: default of site {found.get("site")}'
        f'{f" for {asks}" if asks else ""}'
    )
