# SPDX-License-Identifier: Apache-2.0
"""Makes database URLs safe to show."""


def without_secrets(url: str) -> str:
    """Return a URL without its user, password and options.

    If an ``@`` follows a ``?``, either character can be part of a password, so
    only the scheme is returned.
    """
    scheme, mark, rest = url.partition('://')
    if not mark:
        return '...'
    before_options, _, options = rest.partition('?')
    if '@' in options:
        return f'{scheme}://...'
    return f'{scheme}://{before_options.rpartition("@")[2]}'
