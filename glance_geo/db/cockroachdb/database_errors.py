# SPDX-License-Identifier: Apache-2.0
"""Exceptions that oslo.db lacks. They extend ``DBError``, so that every
service handles them as database errors.
"""

from oslo_db import exception


class AmbiguousCommit(exception.DBError):
    """It is unknown whether a transaction was committed; never retried."""


class ClusterTimeout(exception.DBError):
    """The database cluster did not respond in time: no quorum, or overload."""


class NeedsTransaction(exception.DBError):
    """A read that started without a transaction must be retried in one."""


class Committed(exception.DBError):
    """Signals that a call has committed and only its result remains to be
    read.
    """


class UnsupportedServer(exception.DBError):
    """The database server is not CockroachDB, or its version is too old."""
