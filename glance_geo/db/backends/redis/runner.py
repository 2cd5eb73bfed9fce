# SPDX-License-Identifier: Apache-2.0
"""Runs scripts on the server that has the data, whichever that is now."""

import logging
import time
from collections.abc import Callable, Iterator
from typing import Any

import redis
import redis.exceptions

from glance_geo import forks, logs
from glance_geo.core import errors
from glance_geo.db.backends.redis import durability, scripts
from glance_geo.db.backends.redis.address import RedisAddress, RedisServers

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_DOWN = (
    redis.exceptions.ConnectionError,
    redis.exceptions.TimeoutError,
    redis.exceptions.BusyLoadingError,
    redis.exceptions.ReadOnlyError,
    redis.exceptions.ClusterDownError,
    redis.exceptions.TryAgainError,
    redis.exceptions.ClusterError,
)
# Answers of a server that is not, or no longer, the one to ask: it has done
# nothing, so that asking again is safe for puts too.
_ELSEWHERE = (
    redis.exceptions.MovedError,
    redis.exceptions.AskError,
    redis.exceptions.ReadOnlyError,
    redis.exceptions.BusyLoadingError,
)
# What a server answers to writes while it has no room, disk or replica.
_PASSING = ('OOM', 'MISCONF', 'NOREPLICAS', 'MASTERDOWN', 'BUSY')
_TRIES = 3


class ScriptRunner:
    """Calls one Redis, and watches whether it keeps what it acknowledges.

    :ivar base: what all keys begin with
    """

    def __init__(self, address: RedisAddress):
        self._address = address
        self.base = f'{{{address.prefix}}}'
        self._clients = forks.PerProcess(address.connect)
        self._watches = forks.PerProcess(
            lambda: durability.Watch(
                self._faults, str(address), address.allow_nondurable
            )
        )

    def is_durable(self) -> bool:
        """Look whether the nodes keep what they acknowledge.

        :raises NotKept: they do not, and nobody allowed that
        """
        return self._watches.get().check()

    def doubt(self) -> None:
        """Have that looked at again before the next write."""
        self._watches.get().doubt()

    @property
    def client(self) -> RedisServers:
        """This process's connections."""
        return self._clients.get()

    def _faults(self) -> Iterator[durability.Fault]:
        """Yield why some node may lose what it acknowledged.

        Another node than the one that takes the writes may be down: it is
        looked at once it is back.
        """
        found = self.call(durability.read, again=True)
        yield from durability.faults(self.client.where(), found, True)
        others = self.call(
            lambda client: self.client.others(client), again=True
        )
        for host, port in others:
            yield from self._faults_of(
                f'{host}:{port}', self._address.node(host, port)
            )

    @staticmethod
    def _faults_of(name: str, client: Any) -> list[durability.Fault]:
        try:
            found = durability.read(client)
        except (
            redis.exceptions.AuthenticationError,
            redis.exceptions.AuthorizationError,
        ) as error:
            found = {'error': str(error)}
        except redis.exceptions.RedisError as error:
            INCIDENTS.failed(
                f'Look at Redis node {name}', str(error), logging.INFO
            )
            return []
        finally:
            client.close()
        return durability.faults(name, found, False)

    def call(self, call: Callable[[Any], Any], again: bool) -> Any:
        """Call the server that has the data.

        :param again: the call may be repeated when its outcome is unknown
        :raises EngineUnavailable, EngineRefused: see ``run``
        """
        for attempt in range(1, _TRIES + 1):
            try:
                return call(self.client.server())
            except redis.exceptions.NoScriptError:
                raise
            except _DOWN + _ELSEWHERE as error:
                self.client.lost(error)
                self._watches.get().doubt()
                sure = isinstance(error, _ELSEWHERE)
                if attempt == _TRIES or not (again or sure):
                    raise errors.BackendUnavailable(
                        f'Redis at {self._address}: {error}'
                    ) from error
                time.sleep(0.02 * attempt)
            except redis.exceptions.RedisError as error:
                if isinstance(error, redis.exceptions.OutOfMemoryError) or str(
                    error
                ).startswith(_PASSING):
                    raise errors.BackendUnavailable(
                        f'Redis at {self._address}: {error}'
                    ) from error
                raise errors.BackendRefused(
                    f'Redis at {self._address}: {error}'
                ) from error
        raise AssertionError('unreachable')

    def run(
        self,
        script: scripts.Script,
        *arguments: Any,
        again: bool = True,
        wait: bool = False,
    ) -> Any:
        """Run a script on the server that has the data.

        :param again: it may be repeated when its outcome is unknown
        :param wait: it writes: wait for as many replicas as are asked for
        :raises EngineUnavailable: it may have run, unless ``again``
        :raises EngineRefused: the server will not run it
        """
        if wait:
            self._watches.get().before_write()

        def by(command: str, text: str) -> Callable[[Any], Any]:
            def call(client: Any) -> Any:
                if not (wait and self._address.wait_replicas):
                    return client.execute_command(
                        command, text, 1, self.base, *arguments
                    )
                # Both in one round trip.
                pipe = client.pipeline(transaction=False)
                pipe.execute_command(command, text, 1, self.base, *arguments)
                pipe.execute_command(
                    'WAIT',
                    self._address.wait_replicas,
                    int(self._address.timeout * 500),
                )
                done, copies = pipe.execute()
                if copies < self._address.wait_replicas:
                    raise errors.BackendUnavailable(
                        f'Redis at {self._address}: stored, but only '
                        f'{copies} of {self._address.wait_replicas} replicas '
                        f'have it'
                    )
                return done

            return call

        try:
            return self.call(by('EVALSHA', script.sha), again)
        except redis.exceptions.NoScriptError:
            return self.call(by('EVAL', script.text), again)

    def close(self) -> None:
        client = self._clients.peek()
        if client is not None:
            client.close()
