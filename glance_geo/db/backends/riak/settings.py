# SPDX-License-Identifier: Apache-2.0
"""Recognizes Riak settings that cannot work, and describes the fix.

Only a bucket property or a specific error response counts as evidence. A
timeout or an unsatisfied quorum never does, because an outage causes those.
"""

import re
from collections.abc import Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.db.backends.server_url import invalid

_MIN_REPLICAS = 3
_QUORUM_NAMES = ('one', 'quorum', 'all', 'default')
#: Bucket properties that change how Riak stores values, if they are set.
_UNSUITABLE = ('last_write_wins', 'write_once', 'consistent', 'datatype')
_CREATE_TYPE = (
    """riak admin bucket-type create NAME """
    """'{"props":{"allow_mult":true,"dvv_enabled":true,"n_val":3}}' && """
    """riak admin bucket-type activate NAME"""
)


def wrong_type(kind: str, reason: str) -> errors.ConfigurationInvalid:
    """Return the configuration error for an unsuitable Riak bucket type.

    The message includes the commands that create a suitable type.

    :param kind: name of the bucket type
    :param reason: completes the sentence "the bucket type ..."
    """
    return invalid(
        f"Riak's bucket type {kind!r} {reason}. Create a suitable type and "
        f'set it with type=NAME in the URL: {_CREATE_TYPE}'
    )


def parse_quorum(name: str, text: str) -> int | str:
    """Return the value of the URL option ``r``, ``pr``, ``w``, ``dw`` or
    ``pw``.

    :raises ConfigurationInvalid: Riak has no such quorum
    """
    lowest = 0 if name in ('pr', 'pw') else 1
    if text in _QUORUM_NAMES:
        return text
    if re.fullmatch('[0-9]{1,3}', text) and int(text) >= lowest:
        return int(text)
    raise invalid(
        f'the URL option {name}={text} is invalid: use '
        f'{", ".join(_QUORUM_NAMES)}, or a number of replicas from {lowest} '
        "to the bucket type's n_val"
    )


def check_bucket(
    kind: str, properties: Mapping[str, Any], quorum: Mapping[str, int | str]
) -> None:
    """Check a bucket's properties, and the URL's quorums against them.

    :param kind: name of the bucket type
    :raises ConfigurationInvalid: the settings cannot work
    """
    if not properties.get('allow_mult'):
        raise wrong_type(kind, 'keeps no siblings (allow_mult is false)')
    for name in _UNSUITABLE:
        if properties.get(name):
            raise wrong_type(kind, f'has the unsupported property {name}')
    replicas = properties['n_val']
    if replicas < _MIN_REPLICAS:
        raise wrong_type(
            kind,
            f'has n_val {replicas}, so the failure of one Riak node would '
            f'make records unavailable. n_val must be at least '
            f'{_MIN_REPLICAS}',
        )
    for name, value in quorum.items():
        # The client does not send 0, so Riak applies the bucket's value.
        inherited = value in ('default', 0)
        count = properties.get(name) if inherited else value
        if isinstance(count, int) and count > replicas:
            source = 'bucket property' if inherited else 'URL option'
            raise invalid(
                f'the {source} {name}={count} requires more replicas than '
                f"Riak's bucket type {kind!r} has (n_val {replicas}). Set "
                f'{name}=quorum in the URL'
            )


def diagnose(kind: str, response: str) -> errors.ConfigurationInvalid | None:
    """Return the configuration error that an error response of Riak proves, or
    None if the response can result from an outage.

    :param kind: name of the bucket type
    """
    if re.search(r'No bucket-type named|\bno_type\b', response):
        return wrong_type(kind, 'does not exist or is not activated')
    if found := re.search(r'indexes_not_supported,\s*(\w+)', response):
        return invalid(
            f'a Riak node uses a storage backend without secondary indexes '
            f'({found[1]}). Set "storage_backend = leveled" in riak.conf on '
            'every Riak node, and restart the nodes. The new storage backend '
            'does not read the data of the old one'
        )
    if found := re.search(r'n_val_violation,\s*(\d+)', response):
        return invalid(
            f"a quorum requires more replicas than Riak's bucket type "
            f'{kind!r} has (n_val {found[1]}). Remove the options r, pr, w, '
            'dw and pw from the URL'
        )
    return None
