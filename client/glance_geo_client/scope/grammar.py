# SPDX-License-Identifier: Apache-2.0
"""Parser for ``--os-scope`` expressions, with this grammar::

    expr := term (('&' | '|' | '%') term)*
    term := name | pattern | 'around(' name ',' time ')' | '(' expr ')'

All operators have the same precedence and associate to the left, like ``&&``
and ``||`` in a shell.
"""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Mapping
from typing import NoReturn

import os_service_types

from glance_geo_client import errors

ALL = '&'
"""Run the command at both operands."""
FIRST = '|'
"""Run the command at the right operand only if the left one fails."""
SPREAD = '%'
"""Like ``ALL``, but ``image create`` spreads the data over the sites."""
_OPERATORS = {'&': ALL, '|': FIRST, '||': FIRST, '%': SPREAD}
_NAME = r'[\w.:*?\[\]!-]+'
_TOKEN = re.compile(rf'{_NAME}|\|\||\S')
_TIME = r'([0-9]{1,9}(?:\.[0-9]+)?)(ms|s)'
_MAX_DEPTH = 32
"""Maximum nesting depth, because scopes are processed recursively."""


@dataclasses.dataclass(frozen=True)
class Around:
    """Selects all sites within ``rtt_ms`` round-trip time of site
    ``centre``.
    """

    centre: str
    rtt_ms: float


@dataclasses.dataclass(frozen=True)
class Group:
    """An operator and its operands in a parsed site selection.

    ``a & b`` selects both sites. ``a | b`` selects the first site that is
    available. ``a % b`` selects both sites, and spreads the data of a new
    image over them.
    """

    operator: str
    parts: tuple[Scope, ...]


Scope = str | Around | Group
"""A parsed scope. A string is a site name, a zone name or a glob pattern."""


def _depth(scope: Scope) -> int:
    return 1 + max(map(_depth, scope.parts)) if isinstance(scope, Group) else 0


class _Parser:
    def __init__(self, text: str):
        self._text = text
        self._tokens = list(_TOKEN.finditer(text))[::-1]

    @property
    def _next(self) -> str:
        return self._tokens[-1][0] if self._tokens else ''

    def _fail(self, expected: str) -> NoReturn:
        where = 'at its end'
        if self._tokens:
            where = f'at character {self._tokens[-1].start() + 1}'
        raise errors.UsageInvalid(
            f'the scope {self._text!r} needs {expected} {where}: write it '
            f"like 'paris & (rennes | nantes)' or 'around(paris, 50ms)'"
        )

    def _take(self, pattern: str, expected: str) -> re.Match[str]:
        match = re.fullmatch(pattern, self._next)
        if not match:
            self._fail(expected)
        self._tokens.pop()
        return match

    def parse_all(self) -> Scope:
        scope = self._expression(0)
        if self._tokens:
            self._fail('&, | or %')
        return scope

    def _expression(self, depth: int) -> Scope:
        if depth > _MAX_DEPTH:
            self._fail('less nesting')
        scope = self._term(depth)
        while operator := _OPERATORS.get(self._next):
            parts = [scope]
            while _OPERATORS.get(self._next) == operator:
                self._tokens.pop()
                parts.append(self._term(depth))
            scope = Group(operator, tuple(parts))
            if _depth(scope) > _MAX_DEPTH:
                self._fail('less nesting')
        return scope

    def _term(self, depth: int) -> Scope:
        word = self._take(rf'{_NAME}|\(', 'a site')[0]
        if word == '(':
            scope = self._expression(depth + 1)
        elif word == 'around' and self._next == '(':
            self._tokens.pop()
            centre = self._take(_NAME, 'a site')[0]
            self._take(',', 'a comma')
            number, unit = self._take(_TIME, 'a time such as 50ms').groups()
            scope = Around(centre, float(number) * {'ms': 1, 's': 1000}[unit])
        else:
            return word
        self._take(r'\)', 'a closing parenthesis')
        return scope


def parse(text: str) -> Scope:
    """Parse a site selection such as ``paris & (rennes | nantes)`` to a tree.

    :raises UsageInvalid: syntax error; the message gives its position
    """
    return _Parser(text).parse_all()


def _image_expression(text: str) -> str | None:
    """Extract the expression for the image service from a plain or JSON scope.

    :returns: None if a JSON scope names only other services
    """
    if not text.lstrip().startswith('{'):
        return text
    advice = 'write it like \'{"image": "paris & rennes"}\''
    try:
        services = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise errors.UsageInvalid(f'the scope is not JSON ({error}): {advice}')
    if 'image' in services:
        if not isinstance(services['image'], str):
            raise errors.UsageInvalid(
                f'the "image" value of the scope is not a string: {advice}'
            )
        return services['image']
    # A misspelt "image" must not let the command run at the wrong site.
    for name in services:
        if not os_service_types.ServiceTypes().is_known(name):
            raise errors.UsageInvalid(
                f'{name!r} in the scope is not an OpenStack service type: '
                f'{advice}'
            )
    return None


def configured_scope(
    option: str | None, environment: Mapping[str, str]
) -> Scope | None:
    """Parse the expression that selects the sites for image commands.

    The expression (the scope) is taken from ``--os-scope``, or else from the
    variable ``OS_SCOPE_IMAGE``, or else from ``OS_SCOPE``.

    :param option: the value of ``--os-scope``; an empty string disables site
        selection
    :returns: None if no site selection applies to image commands
    :raises UsageInvalid: the expression is malformed
    """
    for text in (
        option,
        environment.get('OS_SCOPE_IMAGE') or None,
        environment.get('OS_SCOPE') or None,
    ):
        expression = None if text is None else _image_expression(text)
        if expression is not None:
            return parse(expression) if expression else None
    return None
