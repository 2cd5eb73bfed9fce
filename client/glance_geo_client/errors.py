# SPDX-License-Identifier: Apache-2.0
"""Exceptions and exit statuses. Scripts rely on the numeric values."""

import enum


class Exit(enum.IntEnum):
    """Exit status of a command; ``doc/source/scope.rst`` explains each
    value.
    """

    DONE = 0
    FAILED = 1
    USAGE = 2
    PARTIAL = 3
    PENDING = 4
    INTERRUPTED = 130


class ClientError(Exception):
    """Base class of the plugin's errors. The message is shown to the user."""

    code = Exit.FAILED


class UsageInvalid(ClientError):
    """The ``--os-scope`` or the arguments are invalid; nothing was changed."""

    code = Exit.USAGE


class Unavailable(ClientError):
    """A site is unreachable or returned a server error; a retry may
    succeed.
    """


class RequestRejected(ClientError):
    """A site rejected a request with an error that a retry will not fix.

    :ivar status: the HTTP status code
    """

    def __init__(self, text: str, status: int):
        super().__init__(text)
        self.status = status
