# SPDX-License-Identifier: Apache-2.0
"""Fake Riak nodes on local TCP ports.

They implement the part of the Protocol Buffers API that the backend uses, so
the real client can run against them.
"""

import base64
import contextlib
import dataclasses
import itertools
import socket
import socketserver
import struct
import threading
import time

import msgpack

from glance_geo.db.backends.riak import client_import
from tests.riak.model import COPIES, Refused, Ring

client_import.load()

import riak.pb.messages as messages  # noqa: E402
import riak.pb.riak_kv_pb2 as kv  # noqa: E402
import riak.pb.riak_pb2 as pb  # noqa: E402
from google.protobuf.internal import encoder  # noqa: E402

_NAMED = {
    (1 << 32) - 2: 1,
    (1 << 32) - 3: COPIES // 2 + 1,
    (1 << 32) - 4: COPIES,
}


@dataclasses.dataclass(frozen=True)
class Content:
    """One sibling, parsed once."""

    text: bytes  # serialized form
    deleted: bool
    last_mod: int
    indexes: frozenset  # (field, value)

    @classmethod
    def of(cls, message):
        return cls(
            message.SerializeToString(),
            message.deleted,
            message.last_mod,
            frozenset((pair.key, pair.value) for pair in message.indexes),
        )


def _count(request, name, default):
    """Return a quorum parameter of a request as a number of replicas."""
    if not request.HasField(name):
        return default
    asked = getattr(request, name)
    return _NAMED.get(asked, default if asked == (1 << 32) - 5 else asked)


def _field(number, text):
    """Encode a length-delimited Protocol Buffers field."""
    return b''.join(
        (bytes((number << 3 | 2,)), encoder._VarintBytes(len(text)), text)
    )


class Connection(socketserver.BaseRequestHandler):
    """Answers one client's requests, one after the other."""

    def handle(self):
        self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        node, cluster = self.server.node, self.server.cluster
        self.server.connections.append(self.request)
        while node not in cluster.ring.killed:
            head = self._exactly(4)
            body = head and self._exactly(struct.unpack('!I', head)[0])
            if not body or node in cluster.ring.killed:
                return
            cluster.calls.append(body[0])
            while node in cluster.ring.hung:
                time.sleep(0.01)
            with cluster.lock:
                code, answer = self._answer(cluster.ring, body[0], body[1:])
            text = answer or b''
            if not isinstance(text, bytes):
                text = text.SerializeToString()
            if not code and b'timeout' in text:
                time.sleep(cluster.timeout)
            if node in cluster.silent:
                return
            with contextlib.suppress(OSError):
                self.request.sendall(
                    struct.pack('!IB', 1 + len(text), code) + text
                )

    def _exactly(self, length):
        parts = b''
        while len(parts) < length:
            try:
                part = self.request.recv(length - len(parts))
            except OSError:
                return None
            if not part:
                return None
            parts += part
        return parts

    def _answer(self, ring, code, body):
        if code == messages.MSG_CODE_PING_REQ:
            return messages.MSG_CODE_PING_RESP, None
        if code == messages.MSG_CODE_GET_SERVER_INFO_REQ:
            return (
                messages.MSG_CODE_GET_SERVER_INFO_RESP,
                pb.RpbGetServerInfoResp(
                    node=b'riak@here',
                    server_version=self.server.cluster.version.encode(),
                ),
            )
        for asked, kind, answered, method in (
            (
                messages.MSG_CODE_GET_REQ,
                kv.RpbGetReq,
                messages.MSG_CODE_GET_RESP,
                self._get,
            ),
            (
                messages.MSG_CODE_PUT_REQ,
                kv.RpbPutReq,
                messages.MSG_CODE_PUT_RESP,
                self._put,
            ),
            (
                messages.MSG_CODE_DEL_REQ,
                kv.RpbDelReq,
                messages.MSG_CODE_DEL_RESP,
                self._delete,
            ),
            (
                messages.MSG_CODE_INDEX_REQ,
                kv.RpbIndexReq,
                messages.MSG_CODE_INDEX_RESP,
                self._index,
            ),
            (
                messages.MSG_CODE_GET_BUCKET_REQ,
                pb.RpbGetBucketReq,
                messages.MSG_CODE_GET_BUCKET_RESP,
                self._properties,
            ),
        ):
            if code == asked:
                request = kind()
                request.ParseFromString(body)
                try:
                    return answered, method(ring, request)
                except Refused as refusal:
                    return (
                        messages.MSG_CODE_ERROR_RESP,
                        pb.RpbErrorResp(
                            errmsg=str(refusal).encode(), errcode=0
                        ),
                    )
        return (
            messages.MSG_CODE_ERROR_RESP,
            pb.RpbErrorResp(errmsg=b'not in the stand-in', errcode=1),
        )

    @staticmethod
    def _at(request):
        return (request.type or b'default', request.bucket, request.key)

    def _get(self, ring, request):
        ring.properties_of(*self._at(request)[:2])
        result = ring.get(
            self.server.node,
            self._at(request),
            _count(request, 'r', 2),
            _count(request, 'pr', 0),
        )
        if not result.seen or result.is_gone():
            return None
        return self._filled(result, request.deletedvclock)

    @staticmethod
    def _filled(result, deleted=True):
        """Encode the response to a get or put from its siblings."""
        parts = [
            _field(1, content.text)
            for content in result.values.values()
            if deleted or not content.deleted
        ]
        return b''.join((*parts, _field(2, msgpack.packb(result.seen))))

    def _put(self, ring, request):
        result = self._store(ring, request, request.content)
        return self._filled(result) if request.return_body else None

    def _store(self, ring, request, content):
        return ring.put(
            self.server.node,
            self._at(request),
            msgpack.unpackb(request.vclock) if request.vclock else {},
            Content.of(content),
            _count(request, 'w', 2),
            _count(request, 'pw', 0),
        )

    def _delete(self, ring, request):
        self._store(
            ring,
            request,
            kv.RpbContent(value=b'', deleted=True, last_mod=int(time.time())),
        )

    def _index(self, ring, request):
        low, high = request.range_min, request.range_max
        if request.index == b'$bucket':
            low, high = b'', b'\xff'
        last = request.continuation and tuple(
            msgpack.unpackb(base64.b64decode(request.continuation))
        )
        result = ring.coverage(
            self.server.node,
            request.type or b'default',
            request.bucket,
            request.index,
            last[0] if last else low,
            high,
        )
        if last:
            result = (pair for pair in result if pair > last)
        page = list(itertools.islice(result, request.max_results or None))
        answer = kv.RpbIndexResp()
        if request.max_results and next(result, None):
            answer.continuation = base64.b64encode(msgpack.packb(page[-1]))
        for value, key in page:
            if request.return_terms:
                answer.results.add(key=value, value=key)
            else:
                answer.keys.append(key)
        return answer

    def _properties(self, ring, request):
        result = ring.properties_of(request.type or b'default', request.bucket)
        answer = pb.RpbGetBucketResp()
        answer.props.allow_mult = result['allow_mult']
        answer.props.n_val = COPIES
        return answer


class _Node(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, cluster, node):
        super().__init__(('127.0.0.1', 0), Connection)
        self.cluster, self.node = cluster, node
        self.connections = []
        threading.Thread(
            target=self.serve_forever, args=(0.05,), daemon=True
        ).start()


class RiakCluster:
    """``with RiakCluster() as riak: open_backend(riak.url())``"""

    def __init__(self, nodes=1, version='3.2.1', timeout=0.05):
        self.ring = Ring(nodes)
        self.version = version
        self.timeout = timeout  # seconds before a timeout is reported
        self.lock = threading.RLock()
        self.calls = []
        # nodes that execute requests and close without responding
        self.silent = set()
        self._nodes = [_Node(self, number) for number in range(nodes)]

    def url(self, *nodes, bucket='glance_geo', options=''):
        """Return the backend URL for the given nodes, or for all nodes."""
        hosts = ','.join(
            f'127.0.0.1:{self._nodes[n].server_address[1]}'
            for n in nodes or range(self.ring.nodes)
        )
        return f'riak://{hosts}/{bucket}{options and "?"}{options}'

    def kill(self, *nodes):
        """Kill nodes, closing their existing and future connections."""
        self.ring.killed |= set(nodes)
        for number in nodes:
            open_now, self._nodes[number].connections = (
                self._nodes[number].connections,
                [],
            )
            for connection in open_now:
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def start(self, *nodes):
        self.ring.killed -= set(nodes)

    def stop(self):
        for node in self._nodes:
            node.shutdown()
            node.server_close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
