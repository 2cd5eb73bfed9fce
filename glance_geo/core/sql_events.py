# SPDX-License-Identifier: Apache-2.0
"""Troubles with the SQL database, which a node's agent counts for all of the
node's processes."""

from enum import StrEnum


class SQLEvent(StrEnum):
    """One trouble. Its value is the datagram that tells the agent of it, and
    has at most 16 bytes."""

    RETRY = 'sql:retry'
    """A transaction was repeated, after a conflict or a lost connection."""
    FAILURE = 'sql:failure'
    """A call was given up."""
    COMMITTED = 'sql:committed'
    """The answer to a commit was lost, and the commit had happened."""
    ABORTED = 'sql:aborted'
    """The answer was lost, and the commit had not happened."""
    UNKNOWN = 'sql:unknown'
    """The answer was lost, and nobody could find out."""
