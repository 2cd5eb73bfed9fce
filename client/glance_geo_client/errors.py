# SPDX-License-Identifier: Apache-2.0
"""What can fail, and the exit codes; scripts rely on their numbers."""

import enum


class Exit(enum.IntEnum):
    """How a command ended; ``doc/source/scope.rst`` explains each."""

    DONE = 0
    FAILED = 1
    USAGE = 2
    PARTIAL = 3
    PENDING = 4
    INTERRUPTED = 130


class ClientError(Exception):
    """Base of what the plugin raises on purpose; its text is for users."""

    code = Exit.FAILED


class UsageInvalid(ClientError):
    """The scope or the arguments are wrong; nothing has been done."""

    code = Exit.USAGE


class Unavailable(ClientError):
    """A site does not answer, or says that it can't serve at present."""


class Refused(ClientError):
    """A site answered with an error that asking again will not end.

    :ivar status: the HTTP status code
    """

    def __init__(self, text: str, status: int):
        super().__init__(text)
        self.status = status
