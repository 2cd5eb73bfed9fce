# SPDX-License-Identifier: Apache-2.0
"""Exceptions and exit statuses. Scripts rely on the numeric values."""

import enum


class Exit(enum.IntEnum):
    """The process exit status of an ``openstack`` image command.

    ``PARTIAL`` means that some of the required sites failed. ``PENDING`` means
    that a write was accepted, but was not confirmed at all selected sites
    before the timeout. ``doc/source/scope.rst`` explains each value.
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
    """The command line is invalid, so nothing was changed.

    The error is in the arguments or in the selection of sites
    (``--os-scope``).
    """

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
