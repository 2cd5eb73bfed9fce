# SPDX-License-Identifier: Apache-2.0
"""In-process peers: the real RPC client and server, without a network.

Bodies and frames are encoded and decoded as on a real link.
"""

import contextlib
import types
from collections.abc import Callable, Iterator
from typing import Any

import msgpack
import webob

from glance_geo.core import errors
from glance_geo.replication.pki import certificates
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.rpc.vector_cache import PeerVectorCache
from glance_geo.replication.rpc.wsgi import PEER_ENVIRON

FrameCallback = Callable[[str, bytes], None]


def certificate(site: str, issued: int = 1) -> dict[str, Any]:
    """Return a site's certificate as ``getpeercert`` would.

    :param issued: issue time in microseconds since 1970
    """
    return {
        'subjectAltName': (('URI', certificates.uri(site, site, issued)),),
        'notBefore': 'Jan  1 00:00:00 2020 GMT',
        'notAfter': 'Jan  1 00:00:00 2120 GMT',
    }


class FakeResponse:
    """A server response with the interface that ``PeerClient`` reads."""

    def __init__(self, shown: dict[str, Any], response: webob.Response):
        self.status_code = response.status_int
        tls = types.SimpleNamespace(getpeercert=lambda: shown)
        self.extensions = {
            'network_stream': types.SimpleNamespace(
                get_extra_info=lambda name: tls
            )
        }
        # As in HTTP, where an empty chunk would end the body.
        self._pieces = filter(None, response.app_iter)

    def read(self) -> bytes:
        return b''.join(self._pieces)

    def iter_raw(self) -> Iterator[bytes]:
        return self._pieces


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
        # Skip PeerClient.__init__, which opens a connection pool.
        self.site, self.address, self.label = site, site, f'site {site}'
        self.rtt = self.rate = self.last_error = None
        self.bytes_received = self.frames_received = 0
        self.torn: int | None = None
        self._here, self._server = here, server
        self._peer_vector = PeerVectorCache()
        self._linked, self._on_frame = linked, took
        self._passed = passed
        self._shows = shows
        self.certificate, self.certificate_expired = None, False
        self._check_peer = lambda its: None
        self._local_address = lambda: None
        self.node = None

    def close(self) -> None:
        pass

    @contextlib.contextmanager
    def _request(self, path: str, document: Any) -> Iterator[Any]:
        if not self._linked():
            raise errors.Unreachable(f'{self.site} is cut off')
        request = webob.Request.blank(
            path, method='POST', body=messages.encode(document)
        )
        request.environ[PEER_ENVIRON] = self._shows(self._here)
        answer = FakeResponse(
            self._shows(self.site), request.get_response(self._server())
        )
        self._check(answer)
        yield answer

    @contextlib.contextmanager
    def _frames(
        self,
        path: str,
        document: Any,
        maximum: int,
        passes: int = 0,
        most: int | None = None,
    ) -> Iterator[Any]:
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

        with super()._frames(path, document, maximum, passes, most) as reader:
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
