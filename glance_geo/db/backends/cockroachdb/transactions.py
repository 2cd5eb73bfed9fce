# SPDX-License-Identifier: Apache-2.0
"""Transactions that are made again when they lose against others."""

import random
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import sqlalchemy as sa
from oslo_db.exception import DBError

from glance_geo import forks
from glance_geo.core import errors
from glance_geo.core.sql_events import SQLEvent
from glance_geo.db.cockroachdb import (
    call_context,
    error_translation,
    events,
    plugin,
)

_LOST = ('40001', '40P01', '25006')
_SECONDS = 15.0
_FIRST_PAUSE, _LONGEST_PAUSE = 0.004, 1.0
_T = TypeVar('_T')


def _connected(url: sa.URL) -> sa.Engine:
    """Return a pool whose server is known: what SQLAlchemy asks a server
    first must not fall into a scope of one statement."""
    engine = sa.create_engine(plugin.with_plugin(url))
    with call_context.within(call_context.CallContext()), engine.connect():
        return engine


class Transactions:
    """One pool of connections per process.

    :param url: SQLAlchemy's, of the ``cockroachdb`` dialect
    """

    def __init__(self, url: sa.URL):
        self._engines = forks.PerProcess(lambda: _connected(url))

    @property
    def engine(self) -> sa.Engine:
        """SQLAlchemy's engine of this process."""
        return self._engines.get()

    def run(self, work: Callable[[sa.Connection], _T]) -> _T:
        """Run a transaction, again if it lost against another.

        :raises EngineUnavailable: the database does not answer, or others
            always win
        """
        deadline = time.monotonic() + _SECONDS
        pause = _FIRST_PAUSE
        while True:
            try:
                with self.engine.begin() as connection:
                    return work(connection)
            except sa.exc.DBAPIError as error:
                again = (
                    error_translation.sqlstate(error) in _LOST
                    or error.connection_invalidated
                )
                if not again or time.monotonic() > deadline:
                    events.emit(SQLEvent.FAILURE)
                    raise errors.BackendUnavailable(
                        error_translation.explain(error)
                    ) from error
            except (sa.exc.SQLAlchemyError, DBError) as error:
                events.emit(SQLEvent.FAILURE)
                raise errors.BackendUnavailable(
                    error_translation.explain(error)
                ) from error
            events.emit(SQLEvent.RETRY)
            time.sleep(random.random() * pause)
            pause = min(2 * pause, _LONGEST_PAUSE)

    def query(self, query: Any, arguments: Any = None) -> Sequence[Any]:
        """Run one statement that reads; it needs no transaction."""
        single = call_context.CallContext(single=True)
        with call_context.within(single) as allowed:

            def read(connection: sa.Connection) -> Sequence[Any]:
                allowed.statements = 0
                return connection.execute(query, arguments or {}).all()

            return self.run(read)

    def close(self) -> None:
        engine = self._engines.peek()
        if engine is not None:
            engine.dispose()
