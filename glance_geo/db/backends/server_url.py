# SPDX-License-Identifier: Apache-2.0
"""Parses URLs that list database servers, as those of Redis and Riak do.

::

    scheme://[user[:password]@]host[:port],host...[/path][?options]

A typing error can move a password into any other part of a URL. The error
messages therefore describe the invalid part, and do not quote it.
"""

import contextlib
import dataclasses
import re
from collections.abc import Collection
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

from glance_geo.core import errors

TLS_FILES = ('ca_file', 'cert_file', 'key_file')
"""The URL options that name the files for TLS."""
_URL = re.compile(
    r'(?P<scheme>[^:]*)://(?P<authority>[^/?#]*)'
    r'(?P<path>[^?#]*)\??(?P<query>[^#]*)(#.*)?',
    re.DOTALL,
)


@dataclasses.dataclass(frozen=True)
class ServerURL:
    """The parts of a URL. ``repr()`` omits the password.

    :ivar hosts: (host, port) of each server
    :ivar path: the path, which is still percent-encoded
    :ivar password: from the option ``password_file``, or else from the URL
    """

    scheme: str
    hosts: tuple[tuple[str, int], ...]
    path: str
    options: dict[str, str]
    username: str | None
    password: str | None = dataclasses.field(repr=False)

    def secret(self, option: str) -> str:
        """Return the content of the password file that an option names.

        :raises ConfigurationInvalid: the file is unreadable or empty
        """
        try:
            text = Path(self.options[option]).read_text('utf-8').strip()
        except OSError as error:
            reason = error.strerror
        except ValueError:
            reason = 'it is not a UTF-8 text file'
        else:
            if text:
                return text
            reason = 'it is empty'
        raise invalid(
            f'cannot read the password file in the URL option {option}: '
            f'{reason}'
        )


def invalid(text: str) -> errors.ConfigurationInvalid:
    """Return the error for an invalid ``metadata_backend`` option."""
    return errors.ConfigurationInvalid(f'metadata_backend: {text}')


def parse(url: str, port: int, known_options: Collection[str]) -> ServerURL:
    """Split a URL into its parts, and read its ``password_file``.

    :param port: the port of a host that is listed without one
    :raises ConfigurationInvalid: the URL is malformed or has an unknown
        option, or the password file cannot be read
    """
    match = _URL.fullmatch(url)
    if match is None:
        raise invalid('the URL must begin with SCHEME://HOST')
    if '@' in url[match.end('authority') :]:
        raise invalid(
            'the URL is ambiguous, because it has an "@" after a "/", "?" or '
            '"#". In a password, write these as %2F, %3F and %23, or use the '
            'option password_file. Elsewhere, write "@" as %40'
        )
    userinfo, _, hosts = match['authority'].rpartition('@')
    username, _, password = userinfo.partition(':')
    parsed = ServerURL(
        match['scheme'].lower(),
        tuple(
            _host(text, position, port)
            for position, text in enumerate(hosts.split(','), 1)
        ),
        match['path'],
        _options(match['query'], known_options),
        unquote(username) or None,
        unquote(password) or None,
    )
    if 'password_file' in parsed.options:
        password = parsed.secret('password_file')
        return dataclasses.replace(parsed, password=password)
    return parsed


def with_path(url: str, path: str) -> str:
    """Return a valid URL with its path replaced."""
    return _URL.sub(
        lambda match: (
            url[: match.start('path')] + path + url[match.end('path') :]
        ),
        url,
    )


def _host(text: str, position: int, default_port: int) -> tuple[str, int]:
    try:
        parts = urlsplit(f'//{text}')
        if parts.hostname:
            return parts.hostname, parts.port or default_port
    except ValueError:
        pass  # Its message quotes the text.
    raise invalid(f'server {position} in the URL is not host[:port]')


def _options(query: str, known: Collection[str]) -> dict[str, str]:
    options = dict(parse_qsl(query, keep_blank_values=True))
    for name, value in options.items():
        if name not in known:
            quoted = f' {name!r}' if value and name.isidentifier() else ''
            raise invalid(f'unknown option{quoted}; use {", ".join(known)}')
    return options


def parse_timeout(text: str) -> float:
    """Return the value of the URL option ``timeout``, in seconds.

    :raises ConfigurationInvalid: no request could succeed with this value
    """
    with contextlib.suppress(ValueError):
        if 0.001 <= float(text) <= 3600:
            return float(text)
    raise invalid(
        f'the URL option timeout={text} is invalid: use a number of seconds '
        'from 0.001 to 3600'
    )
