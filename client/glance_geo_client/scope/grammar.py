# SPDX-License-Identifier: Apache-2.0
"""Reading a scope; pure.

    expr := term (('&' | '|' | '%') term)*
    term := name | pattern | 'around(' name ',' time ')' | '(' expr ')'

Operators bind alike, from left to right, as ``&&`` and ``||`` do in a shell.
"""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Mapping
from typing import NoReturn

import os_service_types

from glance_geo_client import errors

ALL, FIRST, SPREAD = '&', '|', '%'
_OPERATORS = {'&': ALL, '|': FIRST, '||': FIRST, '%': SPREAD}
_NAME = r'[\w.:*?\[\]!-]+'
_TOKEN = re.compile(rf'{_NAME}|\|\||\S')
_TIME = r'([0-9]{1,9}(?:\.[0-9]+)?)(ms|s)'
_DEPTH = 32
"""Levels of nesting; all that walks a scope is recursive."""


@dataclasses.dataclass(frozen=True)
class Around:
    """The sites within a round-trip time of one, in milliseconds."""

    centre: str
    rtt_ms: float


@dataclasses.dataclass(frozen=True)
class Group:
    """Parts that one operator joins."""

    operator: str
    parts: tuple[Scope, ...]


Scope = str | Around | Group
"""A text is the name of a site or a zone, or a pattern of such names."""


def _depth(scope: Scope) -> int:
    return 1 + max(map(_depth, scope.parts)) if isinstance(scope, Group) else 0


class _Parser:
    def __init__(self, text: str):
        self._text = text
        self._tokens = list(_TOKEN.finditer(text))[::-1]

    @property
    def _next(self) -> str:
        return self._tokens[-1][0] if self._tokens else ''

    def _refuse(self, expected: str) -> NoReturn:
        where = 'at its end'
        if self._tokens:
            where = f'at character {self._tokens[-1].start() + 1}'
        raise errors.UsageInvalid(
            f'the scope {self._text!r} needs {expected} {where}: write it '
            f"like 'paris & (rennes | nantes)' or 'around(paris, 50ms)'"
        )

    def _take(self, pattern: str, expected: str) -> re.Match[str]:
        found = re.fullmatch(pattern, self._next)
        if not found:
            self._refuse(expected)
        self._tokens.pop()
        return found

    def whole(self) -> Scope:
        scope = self._expression(0)
        if self._tokens:
            self._refuse('&, | or %')
        return scope

    def _expression(self, depth: int) -> Scope:
        if depth > _DEPTH:
            self._refuse('less nesting')
        scope = self._term(depth)
        while operator := _OPERATORS.get(self._next):
            parts = [scope]
            while _OPERATORS.get(self._next) == operator:
                self._tokens.pop()
                parts.append(self._term(depth))
            scope = Group(operator, tuple(parts))
            if _depth(scope) > _DEPTH:
                self._refuse('less nesting')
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
    """Return what an expression says.

    :raises UsageInvalid: saying where it is malformed
    """
    return _Parser(text).whole()


def _of_images(text: str) -> str | None:
    """Return the expression in either form; None: it names other services."""
    if not text.lstrip().startswith('{'):
        return text
    advice = 'write it like \'{"image": "paris & rennes"}\''
    try:
        services = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise errors.UsageInvalid(f'the scope is not JSON ({error}): {advice}')
    if 'image' in services:
        if not isinstance(services['image'], str):
            raise errors.UsageInvalid(f'the image scope is no text: {advice}')
        return services['image']
    # A misspelt "image" must not let the command run at the wrong site.
    for name in services:
        if not os_service_types.ServiceTypes().is_known(name):
            raise errors.UsageInvalid(
                f'{name!r} in the scope is no service type: {advice}'
            )
    return None


def given(option: str | None, environment: Mapping[str, str]) -> Scope | None:
    """Return the scope of image commands; None: there is none.

    :param option: the value of ``--os-scope``; '' overrides the environment
    :raises UsageInvalid: it is malformed
    """
    for text in (
        option,
        environment.get('OS_SCOPE_IMAGE') or None,
        environment.get('OS_SCOPE') or None,
    ):
        found = None if text is None else _of_images(text)
        if found is not None:
            return parse(found) if found else None
    return None
