# SPDX-License-Identifier: Apache-2.0
"""``tools/study link``: measure the protocol overhead between two agents.

The constants in ``overhead`` come from this measurement.
"""

import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from benchlib.inprocess import record_server

from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.api.listeners import serve_peers
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.rpc.peer_client import direct_client
from glance_geo.replication.runtime.clock import SystemClock
from studylib.relay import Crossed, Relay

_ROUNDS = 20
# As between two pulls, each response is acknowledged by a separate packet.
_PAUSE_SECONDS = 0.1


class _Bodies:
    """WSGI middleware that counts the bytes of request and response bodies."""

    def __init__(self, application: Any):
        self._application = application
        self.crossed = Crossed(0, 0)

    def __call__(self, environ: Any, start: Any) -> Iterator[bytes]:
        there, back = self.crossed
        there += int(environ['CONTENT_LENGTH'])
        for piece in self._application(environ, start):
            back += len(piece)
            yield piece
        self.crossed = Crossed(there, back)


def run() -> dict[str, Any]:
    """Return [request, response] overhead bytes per handshake and RPC."""
    with tempfile.TemporaryDirectory(prefix='geo-study-') as folder:
        return _run(Path(folder))


def _run(folder: Path) -> dict[str, Any]:
    ca.create_authority(folder / 'ca')
    credentials = {}
    for name in ('paris', 'nantes'):
        keys = folder / name
        ca.create_node(folder / 'ca', keys, name, name, ['127.0.0.1'])
        files = [str(keys / f) for f in ('ca.crt', 'site.crt', 'site.key')]
        credentials[name] = Credentials(SystemClock(), name, *files)
    record_store = RecordStore(MemoryBackend(), 'paris')
    bodies = _Bodies(record_server('paris', record_store, ['nantes']))
    serving = serve_peers(
        bodies, ('127.0.0.1', 0), credentials['paris'].server, 5.0
    )
    relay = Relay(lambda near, far: 'nantes')
    client = direct_client(
        'paris',
        *relay.serve('paris', serving.address[:2]),
        credentials['nantes'].client,
        5.0,
    )

    def crossed() -> Crossed:
        return relay.crossed().get(('nantes', 'paris'), Crossed(0, 0))

    def added(call: Callable[[], Any]) -> Crossed:
        before, bodies_before = crossed(), bodies.crossed
        call()
        time.sleep(_PAUSE_SECONDS)
        return crossed().less(before).less(bodies.crossed.less(bodies_before))

    def records() -> None:
        with client.records({'nantes.0123456789ab': 1}) as frames:
            list(frames)

    calls: dict[str, Callable[[], Any]] = {
        'hint': client.notify,
        'records': records,
        'digest': lambda: client.digest(DigestRequest()),
    }
    try:
        first = added(client.notify)
        overheads = {}
        for name, call in calls.items():
            samples = [added(call) for _ in range(_ROUNDS)]
            overheads[name] = [
                round(sum(way) / _ROUNDS) for way in zip(*samples, strict=True)
            ]
    finally:
        client.close()
        relay.close()
        serving.stop()
    handshake = first.less(Crossed(*overheads['hint']))
    return {'handshake': [*handshake], **overheads}
