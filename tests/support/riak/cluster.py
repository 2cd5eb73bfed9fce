# SPDX-License-Identifier: Apache-2.0
"""Fake Riak nodes on local TCP ports.

They implement the part of the Protocol Buffers API that the backend uses, so
the real client can run against them.
"""

import base64
import contextlib
import dataclasses
import itertools
import math
import socket
import socketserver
import struct
import threading
import time

import msgpack

from glance_geo.db.backends.riak import client_import
from tests.support.riak.model import (
    DETECTION_SECONDS,
    KEY_INDEXES,
    Refused,
    Ring,
)
from tests.support.riak.security import Session

client_import.load()

import riak.pb.messages as messages  # noqa: E402
import riak.pb.riak_kv_pb2 as kv  # noqa: E402
import riak.pb.riak_pb2 as pb  # noqa: E402
from google.protobuf.internal import encoder  # noqa: E402

# Riak closes the connection after an error that starts with this text.
_CRASH = 'Error processing incoming message: error:'
# The protocol's symbolic quorum values.
_ONE = (1 << 32) - 2  # one replica
_QUORUM = (1 << 32) - 3  # a majority of the replicas
_ALL = (1 << 32) - 4  # all replicas
_DEFAULT = (1 << 32) - 5  # the bucket's setting
_PROPERTIES = {
    'last_write_wins': False,
    'basic_quorum': False,
    'notfound_ok': True,
    **dict.fromkeys(('r', 'w', 'dw'), _QUORUM),
    **dict.fromkeys(('pr', 'pw'), 0),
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


def _count(ring, request, name):
    """Return a quorum parameter of a request as a number of replicas."""
    kind = request.type or b'default'
    replicas = ring.properties_of(kind, request.bucket)['n_val']
    majority = replicas // 2 + 1
    requested = getattr(request, name) if request.HasField(name) else _DEFAULT
    count = {
        _ONE: 1,
        _QUORUM: majority,
        _ALL: replicas,
        _DEFAULT: 0 if name in ('pr', 'pw') else majority,
    }.get(requested, requested)
    if count > replicas:
        raise Refused(f'{{n_val_violation,{replicas}}}')
    return count


def _unpack(text, crash):
    """Decode a vector clock or continuation that a client has sent back."""
    try:
        return msgpack.unpackb(text)
    except ValueError:
        raise Refused(_CRASH + crash) from None


def _normalize_indexes(content):
    """Validate the index entries of a put, and store them as Riak does."""
    entries = sorted({(p.key.lower(), p.value) for p in content.indexes})
    del content.indexes[:]
    for name, value in entries:
        field = f'<<"{name.decode()}">>'
        if not name.endswith((b'_bin', b'_int')):
            raise Refused(
                f'{{precommit_fail,[{{unknown_field_type,{field}}}]}}'
            )
        if name.endswith(b'_int') and not value.lstrip(b'-').isdigit():
            raise Refused(
                '{precommit_fail,[{field_parsing_failed,'
                f'{{{field},<<"{value.decode()}">>}}}}]}}'
            )
        content.indexes.add(key=name, value=value)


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
        session = Session(cluster.security, node, self.request)
        while node not in cluster.ring.killed:
            head = self._receive(4)
            body = head and self._receive(struct.unpack('!I', head)[0])
            if not body or node in cluster.ring.killed:
                return
            cluster.calls.append(body[0])
            while node in cluster.ring.hung:
                time.sleep(0.01)
            if session.intercepts(body[0], body[1:]):
                self.request = session.socket
                continue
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
            if not code and _CRASH.encode() in text:
                return

    def finish(self):
        self.request.close()  # socketserver knows only the socket below TLS

    def _receive(self, length):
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
        for requested, kind, answered, method in (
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
            if code == requested:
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
            pb.RpbErrorResp(errmsg=b'not in the simulator', errcode=1),
        )

    @staticmethod
    def _address(request):
        if not request.key:
            raise Refused('Key cannot be zero-length')
        return (request.type or b'default', request.bucket, request.key)

    def _read(self, ring, request):
        return ring.get(
            self.server.node,
            self._address(request),
            max(1, _count(ring, request, 'r')),
            _count(ring, request, 'pr'),
        )

    def _get(self, ring, request):
        result = self._read(ring, request)
        if result.is_gone(ring.now()):
            return None
        if result.is_deleted():
            vclock = _field(2, msgpack.packb(result.seen))
            return vclock if request.deletedvclock else None
        if request.if_modified == msgpack.packb(result.seen):
            return kv.RpbGetResp(unchanged=True)
        return self._encode_siblings(result)

    @staticmethod
    def _encode_siblings(result):
        """Encode the response to a get or put from its siblings."""
        parts = [_field(1, content.text) for content in result.values.values()]
        return b''.join((*parts, _field(2, msgpack.packb(result.seen))))

    def _put(self, ring, request):
        _normalize_indexes(request.content)
        if request.if_none_match or request.if_not_modified:
            self._check_condition(ring, request)
        result = self._store(ring, request, request.content)
        return self._encode_siblings(result) if request.return_body else None

    def _check_condition(self, ring, request):
        current = ring.get(self.server.node, self._address(request), 2, 0)
        if current.is_deleted():
            if request.if_not_modified:
                raise Refused('notfound')
        elif request.if_none_match:
            raise Refused('match_found')
        elif msgpack.unpackb(request.vclock) != current.seen:
            raise Refused('modified')

    def _store(self, ring, request, content):
        return ring.put(
            self.server.node,
            self._address(request),
            _unpack(request.vclock, 'data_error') if request.vclock else {},
            Content.of(content),
            max(1, _count(ring, request, 'w'), _count(ring, request, 'dw')),
            _count(ring, request, 'pw'),
        )

    def _delete(self, ring, request):
        if not request.key:
            return
        if not request.vclock:
            current = self._read(ring, request)
            if current.is_deleted():
                return
            request.vclock = msgpack.packb(current.seen)
        self._store(
            ring,
            request,
            kv.RpbContent(value=b'', deleted=True, last_mod=int(ring.now())),
        )

    def _index(self, ring, request):
        name = request.index.lower()
        if not name.endswith((b'_bin', b'_int', *KEY_INDEXES)):
            raise Refused(_CRASH + 'function_clause')
        is_range = request.qtype == request.range
        if name == b'$bucket':
            low, high = b'', b'\xff' * 256
        elif is_range:
            low, high = request.range_min, request.range_max
        else:
            low = high = request.key
        last = request.continuation and tuple(
            _unpack(base64.b64decode(request.continuation), 'badarg')
        )
        result = ring.coverage(
            self.server.node,
            request.type or b'default',
            request.bucket,
            name,
            last[0] if last else low,
            high,
        )
        if last:
            result = (pair for pair in result if pair > last)
        size = request.max_results if request.HasField('max_results') else None
        page = list(itertools.islice(result, size))
        if len(page) > self.server.cluster.results_in_time:
            raise Refused('timeout')
        answer = kv.RpbIndexResp()
        if page and len(page) == size:  # even if no further entry exists
            answer.continuation = base64.b64encode(msgpack.packb(page[-1]))
        if size is None:
            page.reverse()  # only pages are sorted
        for value, key in page:
            if request.return_terms and is_range and name not in KEY_INDEXES:
                answer.results.add(key=value, value=key)
            else:
                answer.keys.append(key)
        return answer

    def _properties(self, ring, request):
        kind = request.type or b'default'
        try:
            properties = ring.properties_of(kind, request.bucket)
        except Refused:
            raise Refused(f"No bucket-type named '{kind.decode()}'") from None
        answer = pb.RpbGetBucketResp()
        for name, value in (_PROPERTIES | properties).items():
            if name != 'dvv':  # the protocol has no such field
                setattr(answer.props, name, value)
        return answer


class _Node(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    # A batch opens 16 connections at once. With the default of 5, the kernel
    # drops some of them, and the client tries again only after a second.
    request_queue_size = socket.SOMAXCONN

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
        self.security = None  # a Security applies to new connections
        # an index query with more results than this times out
        self.results_in_time = math.inf
        # nodes that execute requests and close without responding
        self.silent = set()
        self._nodes = [_Node(self, number) for number in range(nodes)]

    def address(self, node):
        """Return the (host, port) of a node."""
        return self._nodes[node].server_address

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
            connections, self._nodes[number].connections = (
                self._nodes[number].connections,
                [],
            )
            for connection in connections:
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def start(self, *nodes):
        self.ring.killed -= set(nodes)

    def wipe(self, node):
        """Discard the data of a killed node."""
        self.ring.wipe(node)

    def hang(self, *nodes):
        """Let exactly these nodes hang."""
        self.ring.hung = set(nodes)

    def partition(self, *nodes):
        """Separate exactly these nodes from the others, which notice it."""
        self.ring.partition(*nodes)
        self.ring.advance(DETECTION_SECONDS)

    def recover(self):
        """End all faults, without running handoff."""
        self.ring.hung = set()
        self.ring.partitioned = set()
        self.ring.killed = set()
        self.ring.drops_messages, self.silent = False, set()

    @property
    def killed(self):
        return self.ring.killed

    def stop(self):
        for node in self._nodes:
            node.shutdown()
            node.server_close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
