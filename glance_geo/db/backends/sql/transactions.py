# SPDX-License-Identifier: Apache-2.0
"""Runs SQL transactions and retries them after conflicts."""

import random
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import sqlalchemy as sa
from oslo_db.exception import DBError

from glance_geo import forks
from glance_geo.core import errors
from glance_geo.core.sql_events import SQLEvent
from glance_geo.db.sql import error_translation, events, plugin

_RETRY_SECONDS = 15.0
# The longest delay in seconds before the first retry. It then doubles.
_FIRST_BACKOFF = 0.004
# The longest delay in seconds before any retry.
_MAX_BACKOFF = 1.0
_T = TypeVar('_T')


def create_engine(
    url: sa.URL, isolation: str | None = 'AUTOCOMMIT'
) -> sa.Engine:
    """Return an engine with the timeouts and checks of ``glance_geo.db.sql``.

    :param isolation: None for the plugin's level. With ``AUTOCOMMIT``, a
        statement takes one round trip, and no commit marker is used.
    """
    if isolation == 'AUTOCOMMIT':
        url = url.update_query_dict({'geo_certain_commits': '0'})
    return sa.create_engine(
        plugin.with_plugin(url),
        isolation_level=isolation,
        pool_size=10,
        pool_use_lifo=True,
    )


def _retry(attempt: Callable[[], _T]) -> _T:
    deadline = time.monotonic() + _RETRY_SECONDS
    backoff = _FIRST_BACKOFF
    while True:
        try:
            return attempt()
        except (sa.exc.SQLAlchemyError, DBError) as error:
            # A duplicate means that another writer has just created the row.
            retryable = error_translation.is_retryable(error) or isinstance(
                error, sa.exc.IntegrityError
            )
            # A hung node can use up the time, so always try a second one.
            is_late = backoff > _FIRST_BACKOFF and time.monotonic() > deadline
            if is_late or not retryable:
                events.emit(SQLEvent.FAILURE)
                raise errors.BackendUnavailable(
                    error_translation.explain(error)
                ) from error
        events.emit(SQLEvent.RETRY)
        time.sleep(random.random() * backoff)
        backoff = min(2 * backoff, _MAX_BACKOFF)


class Transactions:
    """Runs reads and transactions with retries, on per-process connections."""

    def __init__(self, url: sa.URL):
        # At a higher level, writers that wait for the counter would fail
        # instead of taking turns. CockroachDB lets them take turns.
        is_cockroachdb = url.get_backend_name() == 'cockroachdb'
        level = None if is_cockroachdb else 'READ COMMITTED'
        self._readers = forks.PerProcess(lambda: create_engine(url))
        self._writers = forks.PerProcess(lambda: create_engine(url, level))

    @property
    def reader(self) -> sa.Engine:
        """The current process's engine for single statements."""
        return self._readers.get()

    @property
    def writer(self) -> sa.Engine:
        """The current process's engine for transactions."""
        return self._writers.get()

    def check_connection(self) -> None:
        """Connect without retries, so that a wrong URL is reported at once.

        :raises SQLAlchemyError, DBError: no server can be used
        """
        try:
            self.reader.connect().close()
        except sa.exc.DBAPIError as error:
            # Galera reports a conflict while its membership changes.
            failure = error_translation.classify(error)
            if failure is not error_translation.Failure.CONFLICT:
                raise

    def run(self, work: Callable[[sa.Connection], _T]) -> _T:
        """Call ``work`` in a transaction and return its result.

        After a conflict or a lost connection, the transaction is retried with
        exponential backoff for 15 seconds.

        :raises BackendUnavailable: the retries timed out, the outcome of the
            commit is unknown, or another database error occurred
        """

        def attempt() -> _T:
            with self.writer.begin() as connection:
                return work(connection)

        return _retry(attempt)

    def query(self, query: Any, arguments: Any = None) -> Sequence[Any]:
        """Run one read-only statement and return all rows, retrying like
        ``run``.
        """

        def attempt() -> Sequence[Any]:
            with self.reader.connect() as connection:
                return connection.execute(query, arguments).all()

        return _retry(attempt)

    def close(self) -> None:
        """Close this process's pooled connections."""
        for engine in filter(
            None, (self._readers.peek(), self._writers.peek())
        ):
            engine.dispose()
