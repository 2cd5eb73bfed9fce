# SPDX-License-Identifier: Apache-2.0
"""Operator-defined default placement for images that do not specify their own.

The site that creates an image writes the matching default into the image's
record, because other sites may be configured differently. The default is not
stored as image properties: Nova and Cinder would copy those to snapshots, and
users may not be allowed to set them.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.placement import lazy_boot, policy

FIELD = 'placement_default'
"""Field of an image record that stores the default placement."""
# Maximum length of the conditions. Record validation limits the stored text.
_MAX_CONDITIONS_LENGTH = 128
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
    """A configured rule that gives matching new images a default placement.

    :ivar conditions: attribute and property values that an image must have;
        empty to match all images
    :ivar properties: placement properties to apply, such as ``geo_policy``
    """

    conditions: Mapping[str, str]
    properties: Mapping[str, str]

    def matches(self, image: Mapping[str, Any]) -> bool:
        """Return True if an image meets all conditions of this rule.

        :param image: the image's attributes and properties, with ``tags`` as a
            list
        """
        return all(
            _matches(image, name, value)
            for name, value in self.conditions.items()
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
        raise ValueError(
            f'"tags" is not a valid condition: write {TAG}={value} to match '
            'a tag'
        )
    if name in _UNKNOWN_AT_CREATION:
        raise ValueError(
            f'{name} cannot be used as a condition, because the default '
            'placement is chosen when an image is created'
        )
    choices = _CHOICES.get(name)
    if choices and (value.lower() if name in _FLAGS else value) not in choices:
        raise ValueError(
            f'{name}={value} is invalid in a default placement rule: the '
            f'value must be one of {", ".join(choices)}'
        )
    if name in ('min_disk', 'min_ram') and not value.isdecimal():
        raise ValueError(
            f'{name}={value} is invalid in a default placement rule: the '
            'value must be a number'
        )


def parse(line: str) -> DefaultPlacement:
    """Parse one default placement rule from the configuration.

    A rule consists of ``NAME=VALUE`` pairs, for example ``image_type=snapshot
    geo_policy=local``. Names that start with ``geo_`` are the properties to
    apply, and the others are conditions.

    :raises ValueError: the rule is malformed or sets no placement property
    """
    pairs = dict[str, str]()
    for part in line.split():
        name, equals, value = part.partition('=')
        if not (name and equals and value):
            raise ValueError(
                f'{part!r} in a default placement rule is not of the form '
                'NAME=VALUE'
            )
        if name in pairs:
            raise ValueError(
                f'{name} appears twice in a default placement rule'
            )
        if name in lazy_boot.PROPERTIES:
            raise ValueError(
                f'{name} cannot be used in a default placement rule: set it '
                'on each image'
            )
        pairs[name] = value
    properties = {
        name: stored
        for name, value in pairs.items()
        if name.startswith(policy.PREFIX)
        and (stored := policy.normalize(name, value))
    }
    if not properties:
        raise ValueError(
            f'default placement rule {line!r} sets no placement property: it '
            f'must set at least one of {", ".join(policy.PROPERTIES)}'
        )
    # Site names cannot be checked, because the members are not known yet.
    error = policy.validate_properties(properties, {})
    if error is not None:
        raise ValueError(error)
    default = DefaultPlacement(
        {
            name: value
            for name, value in pairs.items()
            if not name.startswith(policy.PREFIX)
        },
        properties,
    )
    for name, value in default.conditions.items():
        _check_condition(name, value)
    text = _format_conditions(default)
    if len(text) > _MAX_CONDITIONS_LENGTH or not text.isprintable():
        raise ValueError(
            f'the conditions of default placement rule {line!r} are too long '
            f'or not printable: use at most {_MAX_CONDITIONS_LENGTH} '
            'characters, all printable'
        )
    return default


def _format_conditions(default: DefaultPlacement) -> str:
    return ' '.join(
        f'{name}={value}' for name, value in default.conditions.items()
    )


def select_default(
    defaults: Iterable[DefaultPlacement], image: Mapping[str, Any], site: str
) -> dict[str, Any] | None:
    """Return the first default placement that matches an image, in stored
    form.

    :param image: the image's attributes and properties
    :param site: name of the site at which the defaults are configured
    :returns: the value for the image record's ``placement_default`` field, or
        None if no default matches
    """
    for default in defaults:
        if default.matches(image):
            stored = {'site': site, 'sets': {**default.properties}}
            return (
                {**stored, 'asks': _format_conditions(default)}
                if default.conditions
                else stored
            )
    return None


def _missing(
    stored_default: Any, properties: Mapping[str, str]
) -> dict[str, str]:
    """Return the properties of a stored default that the image does not set.

    Malformed values are ignored.
    """
    defaults = (
        stored_default.get('sets')
        if isinstance(stored_default, Mapping)
        else None
    )
    if not isinstance(defaults, Mapping):
        return {}
    return {
        name: defaults[name]
        for name in policy.PROPERTIES
        if name not in properties and isinstance(defaults.get(name), str)
    }


def apply_default(
    stored_default: Mapping[str, Any] | None, properties: Mapping[str, str]
) -> Mapping[str, str]:
    """Return an image's properties, completed by its default placement.

    The image's own properties take precedence over the default.

    :param stored_default: the ``placement_default`` field of the image's
        record, or None
    """
    return {**_missing(stored_default, properties), **properties}


def describe_origin(
    stored_default: Mapping[str, Any] | None, properties: Mapping[str, str]
) -> str | None:
    """Describe which placement properties of an image come from a default.

    :param stored_default: the ``placement_default`` field of the image's
        record, or None
    :param properties: the image's own properties
    :returns: a text such as ``geo_policy: default of site lyon``, or None if
        no default takes effect
    """
    names = _missing(stored_default, properties)
    if not stored_default or not names:
        return None
    conditions = stored_default.get('asks')
    return (
        f'{", ".join(names)}: default of site {stored_default.get("site")}'
        f'{f" for {conditions}" if conditions else ""}'
    )
