# SPDX-License-Identifier: Apache-2.0
"""The process that is all links of a lab with ``--wan``.

Each end of a link is a TUN device. One loop reads what sites send, holds it as
long as the link takes, and writes it to the other end; nothing in it waits for
anything else, so that no link can hold up another. ``links_wan`` moves the
devices into the sites' namespaces; they go when this process ends. (Many
kernels lack ``tc netem``, which would do some of this.)

Each message to the control socket is a list of changes, ``[link, sender,
{"cut": …, "shape": …}]``; the answer says how all links are.
"""

import dataclasses
import fcntl
import heapq
import itertools
import json
import os
import resource
import select
import socket
import struct
import sys
import time
import zlib
from pathlib import Path

from geolab.shaping import Direction, Shape

TUN = '/dev/net/tun'
_SET_INTERFACE, _SET_OFFLOAD = 0x400454CA, 0x400454D0
_TUN, _NO_INFORMATION, _VIRTIO_HEADER = 0x0001, 0x1000, 0x4000
_CHECKSUMS, _TCP_SEGMENTS = 0x01, 0x02
_LARGEST = 65535 + 10
# Packets read from one device before others have their turn.
_TURN = 32
# epoll counts in ms: what is due in half of one is as good as due.
_EARLY = 0.0005
LONGEST_ANSWER = 1 << 20


def packed(message) -> bytes:
    """Return a message for the control socket, which takes one about a
    thousand links only when it is compressed."""
    return zlib.compress(json.dumps(message).encode(), 1)


def unpacked(message: bytes):
    return json.loads(zlib.decompress(message))


def open_device(name: str) -> int:
    """Make a TUN device that takes TCP streams in large pieces."""
    device = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
    flags = _TUN | _NO_INFORMATION | _VIRTIO_HEADER
    fcntl.ioctl(
        device, _SET_INTERFACE, struct.pack('16sH22x', name.encode(), flags)
    )
    fcntl.ioctl(device, _SET_OFFLOAD, _CHECKSUMS | _TCP_SEGMENTS)
    return device


class Forwarder:
    """The links.

    :param links: {link: {site: the name of its device}}
    :param shape: of each link
    """

    def __init__(
        self, links: dict[str, dict[str, str]], shape: Shape, seed: int
    ):
        self._links = {
            link: {
                site: Direction(shape, f'{seed}/{link}/{site}')
                for site in ends
            }
            for link, ends in links.items()
        }
        self._ways: dict[int, tuple[Direction, int]] = {}
        for link, ends in links.items():
            one, other = (open_device(name) for name in ends.values())
            there, back = self._links[link].values()
            self._ways[one] = there, other
            self._ways[other] = back, one
        # Each is (when it is due, a number that keeps the order, …).
        self._carried: list = []
        self._numbers = itertools.count()

    def run(self, control: str) -> None:
        """Forward, and answer on a socket, for ever."""
        poll = select.epoll()
        for device in self._ways:
            poll.register(device, select.EPOLLIN)
        server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        server.bind(control)
        server.listen(16)
        poll.register(server, select.EPOLLIN)
        asking: dict[int, socket.socket] = {}
        while True:
            for ready, _ in poll.poll(self._deliver()):
                if ready in self._ways:
                    self._read(ready)
                elif ready == server.fileno():
                    client, _ = server.accept()
                    asking[client.fileno()] = client
                    poll.register(client, select.EPOLLIN)
                else:
                    poll.unregister(ready)
                    with asking.pop(ready) as client:
                        self._answer(client)

    def _read(self, device: int) -> None:
        way, other = self._ways[device]
        now = time.monotonic()
        for _ in range(_TURN):
            try:
                packet = os.read(device, _LARGEST)
            except OSError:
                return  # nothing more, or the device is down
            for carried in way.send(packet, now):
                heapq.heappush(
                    self._carried,
                    (carried.due, next(self._numbers), way, other, carried),
                )

    def _deliver(self) -> float | None:
        """Write what is due; return the seconds until something is."""
        waiting = self._carried
        now = time.monotonic()
        while waiting:
            due, _, way, device, carried = waiting[0]
            if due > now + _EARLY:
                return due - now
            heapq.heappop(waiting)
            if way.arrives(carried):
                try:
                    os.write(device, carried.packet)
                except OSError:
                    pass  # the device is down
        return None

    def _answer(self, client: socket.socket) -> None:
        text = client.recv(LONGEST_ANSWER)
        if not text:
            return
        for link, site, change in unpacked(text):
            way = self._links[link][site]
            way.cut = change.get('cut', way.cut)
            if 'shape' in change:
                way.shape = Shape(**change['shape'])
        client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, LONGEST_ANSWER)
        answer = {
            link: {
                site: {
                    'cut': way.cut,
                    'shape': dataclasses.asdict(way.shape),
                    **dataclasses.asdict(way.counters),
                }
                for site, way in ends.items()
            }
            for link, ends in self._links.items()
        }
        try:
            client.send(packed(answer), socket.MSG_DONTWAIT)
        except OSError:
            pass  # who asked is gone


def main(plan: str, control: str) -> None:
    # The links are no part of the machine's load, whatever the sites do.
    try:
        os.setpriority(os.PRIO_PROCESS, 0, -10)
    except PermissionError:
        pass
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # two a link
    described = json.loads(Path(plan).read_text())
    Forwarder(
        described['links'], Shape(**described['shape']), described['seed']
    ).run(control)


if __name__ == '__main__':
    main(*sys.argv[1:])
