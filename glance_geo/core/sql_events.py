# SPDX-License-Identifier: Apache-2.0
"""The SQL database problems that a node's agent counts on behalf of all
processes on the node.
"""

from enum import StrEnum


class SQLEvent(StrEnum):
    """A kind of SQL database problem that is counted in the metrics.

    The value is the datagram that reports the event to the agent, and has at
    most 16 bytes.
    """

    RETRY = 'sql:retry'
    """A transaction was retried after a conflict or a lost connection."""
    FAILURE = 'sql:failure'
    """A database call failed and was not retried any further."""
    COMMITTED = 'sql:committed'
    """The response to a commit was lost, and the transaction had committed."""
    ABORTED = 'sql:aborted'
    """The response to a commit was lost, and the transaction had not
    committed.
    """
    UNKNOWN = 'sql:unknown'
    """The response to a commit was lost, and the outcome could not be
    determined.
    """
