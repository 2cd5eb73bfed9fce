# SPDX-License-Identifier: Apache-2.0
"""The lab's shaped links, without sites on them (needs root)."""

import os
import subprocess
import sys
import time

import pytest
from geolab import planning, processes
from geolab.links_wan import WanLinks

from tests.support.harness.requirements import needs_root
from tests.support.sites.labs import wait

pytestmark = [
    pytest.mark.root,
    needs_root,
    pytest.mark.skipif(
        not os.path.exists('/dev/net/tun'), reason='needs TUN devices'
    ),
]

PORT = 5000
# Both print a line when they are ready, or done.
TAKE = """
import socket, sys, threading
server = socket.create_server(('', int(sys.argv[1])))
print('ready', flush=True)
def take(stream):
    got = 0
    while data := stream.recv(1 << 18):
        got += len(data)
    stream.sendall(str(got).encode())
while True:
    threading.Thread(target=take, args=(server.accept()[0],)).start()
"""
SEND = """
import os, socket, sys, threading
host, port, size, streams = sys.argv[1], *map(int, sys.argv[2:])
def send():
    stream = socket.create_connection((host, port))
    used = stream.getsockopt(6, 13, 16).strip(b'\\0')
    os.write(1, used + b'\\n')  # whole: others write, too
    stream.sendall(bytes(size))
    stream.shutdown(socket.SHUT_WR)
    assert int(stream.recv(99)) == size
for thread in [threading.Thread(target=send) for _ in range(streams)]:
    thread.start()
"""


def up(directory, shape):
    (directory / 'run').mkdir()
    plan = planning.wan(directory, ('paris', 'rennes'), shape)['links']
    return WanLinks(directory, plan)


@pytest.fixture
def links(tmp_path, request):
    wan_links = up(tmp_path, request.param)
    try:
        wan_links.start()
        yield wan_links
    finally:
        processes.end(tmp_path)
        wan_links.remove()


def inside(links, site, *command):
    return subprocess.Popen(
        ['ip', 'netns', 'exec', links.netns(site), sys.executable, *command],
        stdout=subprocess.PIPE,
        text=True,
    )


def send(links, size, streams=1):
    """Send bytes from paris to rennes; return what was printed."""
    receiver = inside(links, 'rennes', '-c', TAKE, str(PORT))
    try:
        assert receiver.stdout.readline() == 'ready\n'
        address = links.address('paris-rennes', 'rennes')
        sender = inside(
            links,
            'paris',
            *('-c', SEND, address, str(PORT), str(size), str(streams)),
        )
        output = sender.communicate(timeout=600)[0]
        assert not sender.returncode
        return output.split()
    finally:
        receiver.kill()
        receiver.wait()


@pytest.mark.parametrize(
    'links', ['delay=10ms,rate=100mbit,loss=1%,cc=cubic'], indirect=True
)
def test_fast_streams_cross_a_lossy_link_intact(links):
    start_time = time.monotonic()
    assert send(links, 500_000, 4) == ['cubic'] * 4
    # Lower bound: two round trips plus the size divided by the rate.
    assert time.monotonic() - start_time > 0.04 + 2_000_000 / 12.5e6
    forward, back = links.traffic()['paris-rennes'].values()
    assert forward['lost'] and 2_000_000 < forward['bytes'] < 2_300_000
    assert back['bytes'] < 200_000

    def is_reported_twice():
        both = links.traffic()['paris-rennes'].values()
        return links.bytes() == {
            'paris-rennes': sum(way['bytes'] for way in both)
        }

    wait(is_reported_twice)  # the last packets may still be on their way


@pytest.mark.parametrize('links', ['delay=1ms'], indirect=True)
def test_a_link_is_cut_one_way(links):
    def sent():
        ends = links.traffic()['paris-rennes']
        return ends['paris']['packets'], ends['rennes']['packets']

    links.cut([('rennes', 'paris')], one_way=True)
    assert links.cut_links() == ['paris-rennes']
    before = sent()
    sender = inside(
        links,
        'paris',
        *('-c', SEND, links.address('paris-rennes', 'rennes')),
        *(str(PORT), '1', '1'),
    )
    # The SYN arrives, but the reset from the closed port does not.
    wait(lambda: sent()[0] > before[0])
    assert sender.poll() is None and sent()[1] == before[1]
    links.heal([('paris', 'rennes')])
    assert sender.wait(60) is not None
    assert sent()[1] > before[1] and not links.cut_links()
