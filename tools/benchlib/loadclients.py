# SPDX-License-Identifier: Apache-2.0
"""Concurrent HTTP clients, each a thread with its own connection.

The threads write prepared requests to a socket and parse only the status and
length of each response. That costs about 0.1 ms of CPU time per request,
compared with several ms in glance-api. The results include the clients' share
of the machine's CPU time.
"""

import json
import math
import os
import random
import socket
import threading
import time
import uuid
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from benchlib import population
from benchlib.apirequests import PATCH

_SMALL = 256 << 10
_JSON = 'application/json'
_OCTET_STREAM = 'application/octet-stream'


class Connection:
    """A connection to glance-api that is reopened if the server closes it."""

    def __init__(self, endpoint):
        at = urlsplit(endpoint)
        self._address = at.hostname, at.port
        self._host = at.netloc
        self._socket = None

    def __call__(self, method, path, body=b'', content=_JSON):
        """Send a request; return the seconds until the whole response is read.

        :raises RuntimeError: the response status is 300 or above
        """
        head = (
            f'{method} {path} HTTP/1.1\r\nHost: {self._host}\r\n'
            f'Content-Type: {content}\r\n'
            f'Content-Length: {len(body)}\r\n\r\n'
        )
        started = time.perf_counter()
        if self._socket is None:
            self._socket = socket.create_connection(self._address, 120)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.sendall(head.encode() + body)
        head, rest = self._head()
        status = int(head[9:12])
        length = (
            0
            if status == 204
            else int(
                head.partition(b'\r\ncontent-length: ')[2].split(b'\r')[0]
            )
        )
        parts, length = [rest], length - len(rest)
        while length > 0:
            parts.append(self._receive())
            length -= len(parts[-1])
        if b'\r\nconnection: close' in head:
            self.close()
        elapsed = time.perf_counter() - started
        if status >= 300:
            raise RuntimeError(
                f'{method} {path}: {status} {b"".join(parts)[:300]!r}'
            )
        return elapsed

    def _head(self):
        text = b''
        while b'\r\n\r\n' not in text:
            text += self._receive()
        head, _, rest = text.partition(b'\r\n\r\n')
        return head.lower(), rest

    def _receive(self):
        assert self._socket is not None
        part = self._socket.recv(1 << 18)
        if not part:
            raise RuntimeError('glance-api closed the connection')
        return part

    def close(self):
        if self._socket is not None:
            self._socket.close()
            self._socket = None


class Images:
    """The images of one backend.

    ``known`` is the initial number of images. ``made`` holds the IDs of images
    that clients created and have not deleted. A client removes an ID while it
    works on that image.
    """

    def __init__(self, known):
        self.known = known
        self.made: deque[str] = deque()


class Client:
    """One of the concurrent clients.

    Each workload method runs one iteration and yields (kind of request,
    seconds). It raises ``IndexError`` if no image is left to work on.
    """

    def __init__(self, endpoint, images, rng):
        self._send = Connection(endpoint)
        self._images, self._rng = images, rng

    def close(self):
        self._send.close()

    def create(self):
        image = str(uuid.UUID(int=self._rng.getrandbits(128), version=4))
        yield (
            'create',
            self._send(
                'POST',
                '/v2/images',
                json.dumps(
                    {
                        'id': image,
                        'name': f'new-{image[:8]}',
                        'disk_format': 'raw',
                        'container_format': 'bare',
                        'os_distro': 'new',
                    }
                ).encode(),
            ),
        )
        self._images.made.append(image)

    def update(self):
        image = self._images.made.popleft()
        yield (
            'update',
            self._send(
                'PATCH',
                f'/v2/images/{image}',
                json.dumps(
                    [
                        {
                            'op': 'replace',
                            'path': '/name',
                            'value': f'newer-{image[:8]}',
                        },
                        {'op': 'add', 'path': '/note', 'value': 'x'},
                    ]
                ).encode(),
                PATCH,
            ),
        )
        self._images.made.append(image)

    def delete(self):
        image = self._images.made.popleft()
        yield 'delete', self._send('DELETE', f'/v2/images/{image}')

    def show(self):
        image = population.image_id(self._rng.randrange(self._images.known))
        yield 'show', self._send('GET', f'/v2/images/{image}')

    def list(self):
        yield 'list', self._send('GET', '/v2/images?limit=25')

    def mixed(self):
        for turn in (
            self.create,
            self.show,
            self.show,
            self.list,
            self.update,
            self.show,
            self.show,
            self.list,
            self.delete,
        ):
            yield from turn()

    def small(self):
        yield from self.create()
        image = self._images.made.pop()
        file = f'/v2/images/{image}/file'
        yield (
            'put',
            self._send(
                'PUT', file, self._rng.randbytes(_SMALL), _OCTET_STREAM
            ),
        )
        yield 'get', self._send('GET', file)
        yield 'delete', self._send('DELETE', f'/v2/images/{image}')


#: {load: methods of a client, one after the other}
LOADS = {
    'writes': ('create', 'update', 'delete'),
    'shows': ('show',),
    'lists': ('list',),
    'mixed': ('mixed',),
    'small': ('small',),
}


def span(backend, images, load, clients, seconds, seed):
    """Run concurrent clients for one interval.

    :param load: name of a method of ``Client``
    :param seconds: time after which no client starts another iteration;
        ``delete`` continues until all created images are deleted
    :param seed: random seed, which gives every backend the same requests
    :return: ([[(kind, seconds)] per client], total seconds, this process's
        share of the machine's CPU time from 0 to 1)
    """
    barrier = threading.Barrier(clients + 1)
    if load == 'delete':
        seconds = math.inf

    def work(number):
        client = Client(
            backend.endpoint, images, random.Random(f'{seed}/{number}')
        )
        samples = []
        barrier.wait()
        end = time.perf_counter() + seconds
        try:
            while time.perf_counter() < end:
                samples.extend(getattr(client, load)())
        except IndexError:
            pass
        finally:
            client.close()
        return samples

    with ThreadPoolExecutor(clients) as pool:
        futures = [pool.submit(work, number) for number in range(clients)]
        barrier.wait()
        started, used = time.perf_counter(), time.process_time()
        samples = [future.result() for future in futures]
        elapsed = time.perf_counter() - started
    return (
        samples,
        elapsed,
        (time.process_time() - used) / elapsed / (os.cpu_count() or 1),
    )
