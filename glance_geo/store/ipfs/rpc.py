# SPDX-License-Identifier: Apache-2.0
"""The HTTP transport for Kubo's RPC API, and the only user of ipfshttpclient.

It works around three properties of ipfshttpclient 0.7. ``connect()`` rejects
every current Kubo version, so ``Client()`` is used. A stream with a missing
block ends early without an error. A request for missing content waits
indefinitely, so calls have a timeout.
"""

from __future__ import annotations

import os
import threading
import warnings
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import ipfshttpclient
import requests
from ipfshttpclient import exceptions, multipart

from glance_geo.core import errors

NOT_FOUND = 'the content was not found before the timeout'
"""Part of the error message when the IPFS node's own search timed out."""
_PIECE = 1024 * 1024

warnings.filterwarnings(
    'ignore', message=r".*'strict' parameter", category=FutureWarning
)


class NodeRPC:
    """A thread-safe and fork-safe connection to the RPC API of an IPFS node.

    Every call is safe to retry. A call raises ``Unreachable`` if the node
    does not respond in time, ``PeerRefused`` if it rejects the credentials,
    ``StoreFull`` if its disk is full, and ``IPFSFailed`` for any other error
    response.

    :param address: multiaddr, such as ``/ip4/127.0.0.1/tcp/5001/http``,
        ``/dns/ipfs.example/tcp/443/https`` or ``/unix/run/ipfs/api.sock``
    :param secret: ``basic:user:password``, ``bearer:token`` or ''
    :param ca_file: CA certificate for HTTPS; '' uses the default CAs
    :param timeout: maximum seconds to wait for a response or for its next byte
    :raises ConfigurationInvalid: the address or the secret is malformed
    """

    def __init__(
        self,
        address: str,
        secret: str = '',
        ca_file: str = '',
        timeout: float = 30.0,
    ):
        self.address = address
        self.timeout = timeout
        self._secret = secret
        self._ca_file = ca_file
        self._local = threading.local()
        self._client()

    def _client(self) -> Any:
        if getattr(self._local, 'pid', None) != os.getpid():
            self._local.client = self._connect()
            self._local.pid = os.getpid()
        return self._local.client

    def _connect(self) -> Any:
        kind, _, secret = self._secret.partition(':')
        auth = headers = None
        if kind == 'basic' and ':' in secret:
            user, _, password = secret.partition(':')
            auth = (user, password)
        elif kind == 'bearer' and secret:
            headers = {'Authorization': f'Bearer {secret}'}
        elif self._secret:
            raise errors.ConfigurationInvalid(
                'the credentials in ipfs_auth_file have an invalid format: '
                'the file must contain "basic:<user>:<password>" or '
                '"bearer:<token>"'
            )
        try:
            client = ipfshttpclient.Client(
                self.address,
                auth=auth,
                headers=headers,
                timeout=(self.timeout, self.timeout),
                chunk_size=_PIECE,
            )
        except (exceptions.AddressError, ValueError) as error:
            raise errors.ConfigurationInvalid(
                f'ipfs_api {self.address!r} is not a valid IPFS API address: '
                'use /ip4/127.0.0.1/tcp/5001/http, /dns/host/tcp/443/https '
                'or /unix/run/ipfs/api.sock'
            ) from error
        # The client has no arguments for these settings. Proxies and CAs from
        # the environment must not apply to the RPC API.
        properties = client._client._session_props
        properties['trust_env'] = False
        if self._ca_file:
            properties['verify'] = self._ca_file
        if headers:
            # A plain dict would replace the session's case-insensitive
            # headers.
            properties['headers'] = requests.structures.CaseInsensitiveDict(
                headers
            )
        client._client.open_session()
        return client

    # -- calls ------------------------------------------------------------
    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        name = f'IPFS node {self.address}'
        timeout_message = f'{name} did not respond within {self.timeout:g} s'
        try:
            yield
        except (exceptions.TimeoutError, requests.Timeout) as error:
            raise errors.Unreachable(timeout_message) from error
        except exceptions.ErrorResponse as error:
            text = str(error)
            if 'deadline exceeded' in text:
                raise errors.Unreachable(f'{name}: {NOT_FOUND}') from error
            if 'no space left' in text or 'storage limit' in text:
                raise errors.StoreFull(f'{name}: {text}') from error
            raise errors.IPFSFailed(f'{name}: {text}') from error
        except exceptions.StatusError as error:
            response = getattr(error.original, 'response', None)
            status = getattr(response, 'status_code', None)
            if status in (401, 403):
                raise errors.PeerRefused(
                    f'{name} rejected the credentials with HTTP {status}: '
                    'check ipfs_auth_file, and API.Authorizations in the '
                    "IPFS node's configuration"
                ) from error
            raise errors.IPFSFailed(
                f'{name} returned HTTP {status}'
            ) from error
        except exceptions.ConnectionError as error:
            raise errors.Unreachable(
                f'{name} is unreachable: {_cause(error)}'
            ) from error
        except (exceptions.Error, requests.RequestException) as error:
            # The library reports a timeout in a body as a broken connection.
            reason = _cause(error)
            raise errors.Unreachable(
                timeout_message
                if reason == 'timed out'
                else f'the connection to {name} was interrupted: {reason}'
            ) from error

    def _request(
        self,
        path: str,
        args: tuple[str, ...],
        data: Any = None,
        **options: Any,
    ) -> Any:
        """Send a request, and retry once if a kept-alive connection was stale.

        A connection that the node has closed is detected only when no response
        arrives. A request body cannot be replayed, so a request with a body
        always uses a new connection.
        """
        client = self._client()._client
        if data is not None:
            client._session.close()  # The session opens new connections.
            return client.request(path, args, data=data, **options)
        try:
            return client.request(path, args, **options)
        except exceptions.ProtocolError:
            client._session.close()
            return client.request(path, args, **options)

    def _call(
        self,
        path: str,
        *args: str,
        data: Any = None,
        headers: Any = None,
        timeout: float | None = None,
        **options: Any,
    ) -> list[dict[str, Any]]:
        """Call an RPC endpoint, and return the JSON objects of its
        response.
        """
        with self._translate_errors():
            responses: list[dict[str, Any]] = self._request(
                path,
                args,
                data,
                opts=_format_options(options),
                decoder='json',
                headers=headers,
                timeout=timeout,
            )
            return responses

    def _pieces(
        self, path: str, *args: str, extra_timeout: float = 0.0, **options: Any
    ) -> Generator[bytes, None, None]:
        """Call an RPC endpoint, and yield the bytes of its response, which may
        end early.

        :param extra_timeout: seconds added to the normal timeout
        """
        with (
            self._translate_errors(),
            self._request(
                path,
                args,
                opts=_format_options(options),
                stream=True,
                timeout=self.timeout + extra_timeout,
            ) as pieces,
        ):
            yield from pieces

    def _upload(
        self,
        path: str,
        pieces: Iterable[bytes],
        timeout: float | None = None,
        **options: Any,
    ) -> list[dict[str, Any]]:
        """Call an RPC endpoint with a request body, and return the JSON
        objects of its response.
        """
        body, headers = multipart.stream_bytes(iter(pieces), chunk_size=_PIECE)
        return self._call(
            path, data=body, headers=headers, timeout=timeout, **options
        )

    def _stream_json(
        self, path: str, *args: str, **options: Any
    ) -> Generator[dict[str, Any], None, None]:
        """Call an RPC endpoint, and yield the JSON objects of its response as
        they arrive.
        """
        with (
            self._translate_errors(),
            self._request(
                path,
                args,
                opts=_format_options(options),
                decoder='json',
                stream=True,
            ) as messages,
        ):
            yield from messages


def _format_options(options: dict[str, Any]) -> dict[str, str]:
    return {
        name.replace('_', '-'): (
            str(value).lower() if isinstance(value, bool) else str(value)
        )
        for name, value in options.items()
    }


def _cause(error: BaseException) -> str:
    """Return the message of the innermost cause of a client library error."""
    text = str(error)
    while True:
        inner = (
            error.__cause__
            or error.__context__
            or next(
                (a for a in error.args if isinstance(a, BaseException)), None
            )
            or getattr(error, 'reason', None)
        )
        if not isinstance(inner, BaseException):
            return text.rpartition(': ')[2] or text or type(error).__name__
        error, text = inner, str(inner) or text
