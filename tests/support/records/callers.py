# SPDX-License-Identifier: Apache-2.0
"""Request contexts for calls to the data API."""

import types

OWNERS = ('one', 'two', 'three')


def caller(owner, is_admin=False):
    """Return a request context with the attributes that the data API reads."""
    return types.SimpleNamespace(
        owner=owner, is_admin=is_admin, can_see_deleted=False
    )


ADMIN = caller('one', is_admin=True)
