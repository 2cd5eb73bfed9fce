# SPDX-License-Identifier: Apache-2.0
"""In-process peers: the real RPC client and server, without a network.

Bodies and frames are encoded and decoded as on a real link.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import msgpack
from benchlib import inprocess

from glance_geo.core import errors
from glance_geo.core.topology import Address
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.peer_client import EmptyDirectory, PeerClient
from glance_geo.replication.runtime.clock import SystemClock

FrameCallback = Callable[[str, bytes], None]


def certificate(site: str, issued: int = 1) -> dict[str, Any]:
    """Return a site's certificate as ``getpeercert`` would.

    :param issued: issue time in microseconds since 1970
    """
    return inprocess.certificate(site, site, issued)


class ObservedFrames:
    """The frames of a response, with an optional link failure.

    :param took: called with each frame that the receiver has processed
    :param torn: index of the frame before which the link breaks; if there are
        fewer frames, it breaks before the final one
    """

    def __init__(
        self,
        reader: framing.FrameReader,
        took: Callable[[bytes], None],
        torn: int | None,
    ):
        self._reader, self._took, self._torn = reader, took, torn
        self.count = 0

    @property
    def last(self) -> bytes | None:
        return self._reader.last

    def __iter__(self) -> Iterator[bytes]:
        for frame in self._reader:
            if self.count == self._torn:
                raise errors.Unreachable('the link broke')
            yield frame
            self._took(frame)
            self.count += 1
        if self._torn is not None and self.count <= self._torn:
            raise errors.Unreachable('the link broke')


class InProcessPeer(PeerClient):
    """A client that calls another site's agent in the same process.

    :param server: returns the WebOb application of the peer
    :param linked: returns whether the link is up
    :param took: called with the path and each record that was merged
    :param passed: the local store's ``replicated_position``
    :param shows: returns the current certificate of a site
    :ivar torn: index of the frame before which the next response breaks
    """

    def __init__(
        self,
        here: str,
        site: str,
        server: Callable[[], Any],
        linked: Callable[[], bool],
        took: FrameCallback,
        passed: Callable[[], tuple[str, int]],
        shows: Callable[[str], dict[str, Any]] = certificate,
    ):
        super().__init__(
            site,
            Address(site, 9494),
            inprocess.InProcessTransport(self._exchange),
            SystemClock(),
            EmptyDirectory(),
        )
        self.frames_received = 0
        self.torn: int | None = None
        self._here, self._server = here, server
        self._linked, self._on_frame = linked, took
        self._passed = passed
        self._shows = shows

    def _exchange(self, path: str, body: bytes) -> tuple[dict[str, Any], Any]:
        if not self._linked():
            raise errors.Unreachable(f'{self.site} is cut off')
        return self._shows(self.site), inprocess.deliver(
            self._server(), self._shows(self._here), path, body
        )

    @contextlib.contextmanager
    def _frames(
        self,
        route: Any,
        document: Any,
        maximum: int,
        passes: int = 0,
        most: int | None = None,
    ) -> Iterator[Any]:
        path = route.path
        torn, self.torn = self.torn, None
        waiting: list[bytes] = []
        own, number = self._passed()

        def took(frame: bytes) -> None:
            # Records whose sequence numbers may have been reused are merged
            # last.
            if path == '/v1/records' and _seen(frame, own) > number:
                waiting.append(frame)
            else:
                self._on_frame(path, frame)

        with super()._frames(route, document, maximum, passes, most) as reader:
            watched = ObservedFrames(reader, took, torn)
            try:
                yield watched
            finally:
                self.frames_received += watched.count
        for frame in waiting:
            self._on_frame(path, frame)

    def claim_home(self, image: str) -> bytes:
        frame = super().claim_home(image)
        self._on_frame('/v1/home', frame)
        return frame


def born(frame: bytes) -> int | None:
    """Return the number of the step that created the record in a frame.

    The number is in the ``born`` property of an image, the display name of a
    namespace or the request id of a task, which never change. The wire format
    (doc/source/formats.rst) is decoded here, independently of the merge code.
    """
    document = msgpack.unpackb(frame[1:], raw=False, strict_map_key=False)
    fields = document.get('f') or {}
    for name in ('prop:born', 'display_name', 'request_id'):
        for sibling in fields.get(name, ()):
            value = sibling[3]
            value = value['value'] if isinstance(value, dict) else value
            if isinstance(value, str) and value.startswith('born-'):
                return int(value[5:])
    return None


def _seen(frame: bytes, incarnation: str) -> int:
    """Return the highest sequence number of an incarnation in a frame."""
    document = msgpack.unpackb(frame[1:], raw=False, strict_map_key=False)
    return dict(document.get('c') or ()).get(incarnation, 0)


def key(frame: bytes) -> str:
    """Return the key of the record in a frame."""
    document = msgpack.unpackb(frame[1:], raw=False, strict_map_key=False)
    return f'{document["k"]}/{document.get("i")}'
