# SPDX-License-Identifier: Apache-2.0
"""Runs Lua scripts on the current Redis master, with retries after a
failover.
"""

import logging
import ssl
import time
from collections.abc import Callable, Iterator
from typing import Any

import msgpack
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
# Errors from a server that is not the active master. The command was not
# executed, so even a put can be retried safely.
_NOT_EXECUTED = (
    redis.exceptions.MovedError,
    redis.exceptions.AskError,
    redis.exceptions.ReadOnlyError,
    redis.exceptions.BusyLoadingError,
)
# Temporary write errors: no memory, disk or replica is available.
_TEMPORARY = ('OOM', 'MISCONF', 'NOREPLICAS', 'MASTERDOWN', 'BUSY')
_TRIES = 3


def _login_advice(error: Exception) -> str | None:
    """Return the fix for a connection error that the configuration causes, or
    None if the error is an outage.
    """
    if isinstance(error, redis.exceptions.AuthenticationError):
        return (
            'the login failed. Check the user name in the URL, and the '
            'password in the URL or in password_file'
        )
    if isinstance(error.__context__, ssl.SSLCertVerificationError):
        return (
            "the server's certificate is not trusted. Set the URL option "
            'ca_file to the certificate of its CA, and use a host name that '
            "the server's certificate lists"
        )
    return None


class ScriptRunner:
    """Sends commands to the Redis master, and checks durability before writes.

    :ivar base: the prefix of all keys, in braces
    """

    def __init__(self, address: RedisAddress):
        self._address = address
        self.base = address.key_base
        self._clients = forks.PerProcess(address.connect)
        self._watches = forks.PerProcess(
            lambda: durability.DurabilityMonitor(
                self._faults, str(address), address.allow_nondurable
            )
        )

    def is_durable(self) -> bool:
        """Check that all Redis nodes persist the writes that they acknowledge.

        :returns: False if they may not, but ``allow_nondurable`` permits it
        :raises RedisNotDurable: they may not, and that is not permitted
        """
        return self._watches.get().check()

    def invalidate(self) -> None:
        """Force a durability check before the next write."""
        self._watches.get().invalidate()

    @property
    def client(self) -> RedisServers:
        """The Redis connections of the current process."""
        return self._clients.get()

    def _faults(self) -> Iterator[durability.DurabilityFault]:
        """Yield the durability problems of all nodes.

        An unreachable node other than the master is skipped until it returns.
        """
        settings = self.call(durability.read, idempotent=True)
        yield from durability.faults(
            self.client.master_address(), settings, True
        )
        others = self.call(
            lambda client: self.client.other_servers(client), idempotent=True
        )
        for host, port in others:
            yield from self._faults_of(
                f'{host}:{port}', self._address.node(host, port)
            )

    @staticmethod
    def _faults_of(name: str, client: Any) -> list[durability.DurabilityFault]:
        try:
            settings = durability.read(client)
        except (
            redis.exceptions.AuthenticationError,
            redis.exceptions.AuthorizationError,
        ) as error:
            settings = {'error': str(error)}
        except redis.exceptions.RedisError as error:
            INCIDENTS.failed(
                f'Checking the durability of Redis node {name}',
                str(error),
                logging.INFO,
            )
            return []
        finally:
            client.close()
        return durability.faults(name, settings, False)

    def call(self, call: Callable[[Any], Any], idempotent: bool) -> Any:
        """Call ``call`` with a client for the master, trying up to three
        times.

        :param idempotent: a retry is safe even if the first attempt may have
            run
        :raises BackendUnavailable: the server is unreachable or temporarily
            failing
        :raises BackendRefused: the server rejected the login or the command,
            or its certificate is not trusted
        """
        for attempt in range(1, _TRIES + 1):
            try:
                return call(self.client.server())
            except redis.exceptions.NoScriptError:
                raise
            except _DOWN + _NOT_EXECUTED as error:
                self.client.invalidate(error)
                self._watches.get().invalidate()
                if advice := _login_advice(error):
                    raise errors.BackendRefused(
                        f'Redis at {self._address}: {advice} ({error})'
                    ) from error
                not_executed = isinstance(error, _NOT_EXECUTED)
                if attempt == _TRIES or not (idempotent or not_executed):
                    raise errors.BackendUnavailable(
                        f'Redis at {self._address}: {error}'
                    ) from error
                time.sleep(0.02 * attempt)
            except redis.exceptions.RedisError as error:
                if isinstance(error, redis.exceptions.OutOfMemoryError) or str(
                    error
                ).startswith(_TEMPORARY):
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
        idempotent: bool = True,
        wait: bool = False,
    ) -> Any:
        """Run a Lua script on the master and return its result.

        :param idempotent: a retry is safe even if the first attempt may have
            run
        :param wait: the script writes, so check durability first and then wait
            for ``wait_replicas`` replicas
        :raises BackendUnavailable: the script may or may not have run
        :raises BackendRefused: the server rejected the script
        """
        if wait:
            self._watches.get().before_write()

        def by(command: str, text: str) -> Callable[[Any], Any]:
            def call(client: Any) -> Any:
                if not (wait and self._address.wait_replicas):
                    return client.execute_command(
                        command, text, 1, self.base, *arguments
                    )
                # Send the script and WAIT in one round trip.
                pipe = client.pipeline(transaction=False)
                pipe.execute_command(command, text, 1, self.base, *arguments)
                pipe.execute_command(
                    'WAIT',
                    self._address.wait_replicas,
                    int(self._address.timeout * 500),
                )
                result, acknowledged = pipe.execute()
                if acknowledged < self._address.wait_replicas:
                    raise errors.BackendUnavailable(
                        f'Redis at {self._address}: the write was stored, '
                        f'but only {acknowledged} of '
                        f'{self._address.wait_replicas} replicas '
                        'acknowledged it; check the Redis replicas'
                    )
                return result

            return call

        try:
            reply = self.call(by('EVALSHA', script.sha), idempotent)
        except redis.exceptions.NoScriptError:
            reply = self.call(by('EVAL', script.text), idempotent)
        return msgpack.unpackb(reply, raw=True) if script.is_packed else reply

    def close(self) -> None:
        """Close this process's Redis connections."""
        client = self._clients.peek()
        if client is not None:
            client.close()
