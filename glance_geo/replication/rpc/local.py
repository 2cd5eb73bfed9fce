# SPDX-License-Identifier: Apache-2.0
"""Between glance-api and the agent of one node, over a Unix socket.

``LocalAgent`` is glance-api's side (a ``ChunkSource`` and a ``NodeAgent``),
``LocalServer`` the agent's. The folder of the socket says who may connect.
"""

import logging
import os
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any

import httpx
import webob
import webob.dec

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ChunkSource, ReadPosition
from glance_geo.core.sql_events import SQLEvent
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.connection_pool import ReconnectingTransport
from glance_geo.replication.transfer import read_stats

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# A fetch over a slow link takes long; the agent has its own time limits.
_ANSWER_SECONDS = 3600.0
_CONNECT_SECONDS = 5.0
_AGAIN_SECONDS = 0.25
# Chunks that are not kept come in it.
_ANSWER_MAXIMUM = 256 * 1024 * 1024
_ERROR = 'x-geo-error'
# What a read may meet beside bits that nobody gives.
_OF_READS = (
    errors.PlacementForbidden,
    errors.ImageDataUnavailable,
    errors.BackendUnavailable,
    errors.ManifestInvalid,
    errors.PeerRefused,
    errors.StoreFull,
    errors.StoreUnusable,
)


def hint_path(agent_socket: str) -> str:
    """Return the datagram socket on which the agent takes hints."""
    return f'{agent_socket}.hint'


def retired_path(agent_socket: str) -> str:
    """Return the file that says that this site was retired."""
    return f'{agent_socket}.retired'


class LocalAgent:
    """The node's agent, as glance-api sees it. Safe for several threads.

    :param patience: seconds for which a read that has begun waits for an agent
        that does not run, as while it is started again
    :param timeout: seconds for which an answer is waited for
    """

    def __init__(
        self,
        agent_socket: str,
        patience: float = 30.0,
        timeout: float = _ANSWER_SECONDS,
    ):
        self._timeout = timeout
        self._path = agent_socket
        self._patience = patience
        self._pid = 0
        self._http: httpx.Client | None = None
        self._hints: socket.socket | None = None

    def _transport(self, keeps: bool) -> httpx.HTTPTransport:
        return httpx.HTTPTransport(
            uds=self._path,
            limits=httpx.Limits(max_keepalive_connections=20 if keeps else 0),
        )

    def _after_fork(self) -> None:
        if self._pid != os.getpid():
            self._http = httpx.Client(
                base_url='http://agent',
                trust_env=False,
                transport=ReconnectingTransport(self._transport),
                timeout=httpx.Timeout(self._timeout, connect=_CONNECT_SECONDS),
            )
            self._hints = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self._hints.setblocking(False)
            self._pid = os.getpid()

    def changed(self) -> None:
        """Hint that records changed; never blocks, never fails."""
        self._send(b'.')

    def was_read(self, here: int, missing: int) -> None:
        """Tell what a read found here; never blocks, never fails.

        :param here: how many chunks; ``missing``: how many it asked for
        """
        self._send(read_stats.encode_read_report(here, missing))

    def sql_event(self, event: SQLEvent) -> None:
        """Have a trouble with the database counted; never blocks, never
        fails."""
        self._send(event.encode())

    def _send(self, datagram: bytes) -> None:
        self._after_fork()
        assert self._hints is not None
        try:
            self._hints.sendto(datagram, hint_path(self._path))
        except OSError:
            pass  # no agent, or it has hints enough: it will look anyway

    def check_member(self) -> None:
        """Refuse if this site was retired; never asks anybody.

        :raises SiteRetired: saying what to do
        """
        try:
            with open(retired_path(self._path), encoding='utf-8') as file:
                text = file.read()
        except OSError:
            return  # the agent has heard of nothing
        raise errors.SiteRetired(text)

    def runs(self) -> bool:
        """Say whether an agent is there, also one that has no time."""
        with socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(_CONNECT_SECONDS)
            try:
                probe.connect(self._path)
            except OSError as error:
                return isinstance(error, TimeoutError | BlockingIOError)
        return True

    def call(self, path: str, document: dict[str, Any]) -> Any:
        """Call the agent. Every call may be repeated.

        :raises AgentAbsent: none answers; other errors are the agent's own,
            as it met them
        """
        self._after_fork()
        assert self._http is not None
        try:
            answer = self._http.post(path, content=framing.pack(document))
        except httpx.TransportError as error:
            raise errors.AgentUnavailable(
                f'glance-geo-agent does not answer on {self._path}: {error}'
            ) from error
        if answer.status_code == 200:
            return framing.unpack(answer.content, _ANSWER_MAXIMUM)
        if _ERROR not in answer.headers:  # no call was answered
            raise errors.AgentUnavailable(answer.text.strip())
        # One of an agent of another release may have a name unknown here.
        kind = errors.class_by_name(answer.headers[_ERROR]) or errors.GeoError
        raise kind(*framing.unpack(answer.content))

    def _call_patiently(
        self, path: str, document: dict[str, Any], patience: float
    ) -> Any:
        """Call the agent, again for some seconds if none answers."""
        until = float('inf')
        while True:
            try:
                return self.call(path, document)
            except errors.AgentUnavailable:
                # The agent may have worked on the call for long when it ended.
                until = min(until, time.monotonic() + patience)
                if time.monotonic() >= until:
                    raise
            time.sleep(_AGAIN_SECONDS)

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = True,
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> Mapping[bytes, bytes]:
        waits = bool(names) and reading is not None and reading.has_begun
        try:
            answer = self._call_patiently(
                '/fetch',
                {
                    'image': image_id,
                    'manifest': manifest,
                    'names': list(names),
                    'kept': use_store,
                    'purpose': int(priority),
                    'reading': reading,
                },
                self._patience if waits else 0.0,
            )
        except errors.AgentUnavailable as error:
            raise errors.ImageDataUnavailable(
                f'image {image_id}: {len(names)} chunks are not at this '
                f'node, and {error}',
                'no agent runs at this site',
            ) from error
        except _OF_READS:
            raise
        except errors.GeoError as error:
            raise errors.ImageDataUnavailable(
                f'image {image_id}: {len(names)} chunks are not at this '
                f'node, and its agent did not get them: {error}'
            ) from error
        chunks: Mapping[bytes, bytes] = answer.get('chunks', {})
        return chunks

    def claim_home(self, image_id: str) -> None:
        try:
            self.call('/claim', {'image': image_id})
        except errors.Unreachable as error:
            raise errors.HomeUnreachable(str(error)) from error


def _work(path: str, image: str) -> str:
    """Return what the log calls something that glance-api asked for."""
    return f'{path.strip("/").capitalize()} for glance-api, image {image}'


class LocalServer:
    """What the agent does for its node's glance-api and commands.

    :param answers: path -> what answers it, for calls of other parts
    """

    def __init__(
        self,
        source: ChunkSource,
        claim: Callable[[str], None],
        status: Callable[[], dict[str, Any]],
        act: Callable[[str], dict[str, Any]],
        answers: Mapping[
            str, Callable[[dict[str, Any]], dict[str, Any]]
        ] = MappingProxyType({}),
    ):
        self._source = source
        self._claim = claim
        self._status = status
        self._act = act
        self._answers = answers

    @webob.dec.wsgify
    def __call__(self, request: webob.Request) -> webob.Response:
        try:
            document = framing.unpack(request.body)
            answer = self._answer(request.path_info, document)
            if image := document.get('image'):
                INCIDENTS.succeeded(_work(request.path_info, image))
            return webob.Response(
                framing.pack(answer),
                charset=None,
                content_type='application/octet-stream',
            )
        except errors.GeoError as error:
            # Whoever asked for something else shows the answer.
            if image := document.get('image'):
                INCIDENTS.failed(_work(request.path_info, image), error)
            response = webob.Response(
                framing.pack([str(error), error.plain]),
                status=409,
                charset=None,
                content_type='application/octet-stream',
            )
            response.headers[_ERROR] = type(error).__name__
            return response

    def _answer(self, path: str, document: dict[str, Any]) -> Any:
        if path == '/fetch':
            reading = document.get('reading')
            return {
                'chunks': dict(
                    self._source.ensure(
                        document['image'],
                        document['manifest'],
                        document['names'],
                        document.get('kept', True),
                        Priority.from_wire(document.get('purpose')),
                        reading and ReadPosition(*reading),
                    )
                )
            }
        if path == '/claim':
            self._claim(document['image'])
            return {}
        if path == '/status':
            return self._status()
        if path in self._answers:
            return self._answers[path](document)
        return self._act(path)
