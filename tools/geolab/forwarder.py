# SPDX-License-Identifier: Apache-2.0
"""The process that emulates all links of a lab started with ``--wan``.

Each end of a link is a TUN device. One non-blocking loop reads packets, delays
them, and writes them to the other end, so no link can stall another.
``links_wan`` moves the devices into the sites' namespaces, and they disappear
when this process exits. (``tc netem`` could do part of this, but many kernels
lack it.)

Each request on the control socket is a list of changes, ``[link, sender,
{"cut": ..., "shape": ...}]``. The response contains the state of all links.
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
# The ioctl TUNSETIFF, from linux/if_tun.h like the values below.
_SET_INTERFACE = 0x400454CA
# The ioctl TUNSETOFFLOAD.
_SET_OFFLOAD = 0x400454D0
# IFF_TUN: the device carries IP packets.
_TUN = 0x0001
# IFF_NO_PI: packets have no protocol prefix.
_NO_INFORMATION = 0x1000
# IFF_VNET_HDR: packets start with a virtio header.
_VIRTIO_HEADER = 0x4000
# TUN_F_CSUM: packets may have partial checksums.
_CHECKSUMS = 0x01
# TUN_F_TSO4: a packet may hold several TCP segments.
_TCP_SEGMENTS = 0x02
_LARGEST = 65535 + 10
# Maximum packets read from one device before the others are served.
_TURN = 32
# epoll has a resolution of 1 ms, so deliver up to 0.5 ms early.
_EARLY = 0.0005
LONGEST_ANSWER = 1 << 20


def packed(message) -> bytes:
    """Encode a control message, compressed so that 1,000 links fit in it."""
    return zlib.compress(json.dumps(message).encode(), 1)


def unpacked(message: bytes):
    return json.loads(zlib.decompress(message))


def open_device(name: str) -> int:
    """Create a TUN device with TCP segmentation offload; return its fd."""
    device = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
    flags = _TUN | _NO_INFORMATION | _VIRTIO_HEADER
    fcntl.ioctl(
        device, _SET_INTERFACE, struct.pack('16sH22x', name.encode(), flags)
    )
    fcntl.ioctl(device, _SET_OFFLOAD, _CHECKSUMS | _TCP_SEGMENTS)
    return device


class Forwarder:
    """Forwards packets between the two ends of each link.

    :param links: {link: {site: device name}}
    :param shape: the initial shape of every link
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
            first_device, other = (open_device(name) for name in ends.values())
            forward, backward = self._links[link].values()
            self._ways[first_device] = forward, other
            self._ways[other] = backward, first_device
        # A heap of (due time, sequence number, direction, device, packet).
        self._carried: list = []
        self._numbers = itertools.count()

    def run(self, control: str) -> None:
        """Forward packets and serve the control socket forever."""
        poll = select.epoll()
        for device in self._ways:
            poll.register(device, select.EPOLLIN)
        server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        server.bind(control)
        server.listen(16)
        poll.register(server, select.EPOLLIN)
        clients: dict[int, socket.socket] = {}
        while True:
            for ready, _ in poll.poll(self._deliver()):
                if ready in self._ways:
                    self._read(ready)
                elif ready == server.fileno():
                    client, _ = server.accept()
                    clients[client.fileno()] = client
                    poll.register(client, select.EPOLLIN)
                else:
                    poll.unregister(ready)
                    with clients.pop(ready) as client:
                        self._answer(client)

    def _read(self, device: int) -> None:
        direction, other = self._ways[device]
        now = time.monotonic()
        for _ in range(_TURN):
            try:
                packet = os.read(device, _LARGEST)
            except OSError:
                return  # no more packets, or the device is down
            for carried in direction.send(packet, now):
                heapq.heappush(
                    self._carried,
                    (
                        carried.due,
                        next(self._numbers),
                        direction,
                        other,
                        carried,
                    ),
                )

    def _deliver(self) -> float | None:
        """Deliver due packets; return the seconds until the next, or None."""
        waiting = self._carried
        now = time.monotonic()
        while waiting:
            due, _, direction, device, carried = waiting[0]
            if due > now + _EARLY:
                return due - now
            heapq.heappop(waiting)
            if direction.arrives(carried):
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
            direction = self._links[link][site]
            direction.cut = change.get('cut', direction.cut)
            if 'shape' in change:
                direction.shape = Shape(**change['shape'])
        client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, LONGEST_ANSWER)
        response = {
            link: {
                site: {
                    'cut': direction.cut,
                    'shape': dataclasses.asdict(direction.shape),
                    **dataclasses.asdict(direction.counters),
                }
                for site, direction in ends.items()
            }
            for link, ends in self._links.items()
        }
        try:
            client.send(packed(response), socket.MSG_DONTWAIT)
        except OSError:
            pass  # the client has disconnected


def main(plan: str, control: str) -> None:
    # Raise the priority so that busy sites do not delay the links.
    try:
        os.setpriority(os.PRIO_PROCESS, 0, -10)
    except PermissionError:
        pass
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(
        resource.RLIMIT_NOFILE, (hard_limit, hard_limit)
    )  # two per link
    config = json.loads(Path(plan).read_text())
    Forwarder(config['links'], Shape(**config['shape']), config['seed']).run(
        control
    )


if __name__ == '__main__':
    main(*sys.argv[1:])
