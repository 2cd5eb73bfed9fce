# SPDX-License-Identifier: Apache-2.0
"""Under eventlet, glance_geo does not block other requests of the process."""

import importlib.util
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(
    not importlib.util.find_spec('eventlet'),
    reason='needs eventlet: make test-long SHARD=releases',
)

_BEGIN = """
import eventlet
eventlet.monkey_patch()
import sys, threading, time
directory = sys.argv[1]
"""
WRITERS_TAKE_TURNS = """
from glance_geo.disk.write_queue import WriteQueue
queue, order = WriteQueue(f'{directory}/queue', 3600), []

def write(name):
    with queue.turn():
        order.append(name)
        time.sleep(0.05)
        order.append(name)

for each in [eventlet.spawn(write, name) for name in 'abc']:
    each.wait()
assert ''.join(order) == 'aabbcc', order
"""
THE_DATA_API_GIVES_WAY = """
from glance_geo.db import api
import types
admin = types.SimpleNamespace(is_admin=True, owner=None, can_see_deleted=False)
data_api, turns = api.load('memory://'), []

def other():
    while True:
        turns.append(1)
        time.sleep(0)

eventlet.spawn(other)
for _ in range(500):
    data_api.image_create(admin, {'status': 'queued'})
assert len(turns) >= 499, len(turns)
for filters in ({}, {'deleted': False}):
    turns.clear()
    assert len(data_api.image_get_all(admin, filters)) == 500
    assert len(turns) >= 5, len(turns)
"""
THE_AGENT_CAN_BE_ASKED = """
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.rpc import framing
import socket
assert not LocalAgent(f'{directory}/none.sock').runs()
listener = eventlet.listen(f'{directory}/agent.sock', socket.AF_UNIX)

def serve():
    sock, _ = listener.accept()
    body = framing.pack({'a': 1})
    while sock.recv(4096):
        sock.sendall(b'HTTP/1.1 200 OK\\r\\n')
        sock.sendall(b'Content-Length: %d\\r\\n\\r\\n' % len(body))
        time.sleep(0)
        sock.sendall(body)

eventlet.spawn(serve)
agent = LocalAgent(f'{directory}/agent.sock')
for _ in range(2):
    assert agent.call('/status', {}) == {'a': 1}
"""
WHAT_A_CALL_RAISES_IS_RAISED = """
import errno, os
from glance_geo import green
try:
    green.run_blocking(os.fdatasync, 9999)
except OSError as error:
    assert error.errno == errno.EBADF
else:
    raise AssertionError('nothing was raised')
"""


@pytest.mark.parametrize(
    'name',
    [
        'WRITERS_TAKE_TURNS',
        'THE_DATA_API_GIVES_WAY',
        'THE_AGENT_CAN_BE_ASKED',
        'WHAT_A_CALL_RAISES_IS_RAISED',
    ],
)
def test_with_green_threads(name, tmp_path):
    result = subprocess.run(
        [sys.executable, '-c', _BEGIN + globals()[name], tmp_path],
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert result.returncode == 0, result.stderr
