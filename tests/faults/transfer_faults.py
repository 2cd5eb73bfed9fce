# SPDX-License-Identifier: Apache-2.0
"""Faults to inject into a round of ``transfer_rounds``.

A fault is a generator. It starts on the first iteration, yields the seconds
until its next step, and is over when it returns.
"""

import contextlib
import functools
import itertools
import struct
import threading
import uuid

from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.chunker import MAXIMUM
from glance_geo.core.images.manifest import name_of
from glance_geo.core.replicas.plan import LocalReplica
from glance_geo.core.transfer import bitmaps
from glance_geo.replication.rpc import framing, messages
from glance_geo.store.chunks.directory import RESERVE
from tests.faults.real_sites import UPLOAD_RESERVE, delete
from tests.faults.transfer_sites import HELPER, ORIGIN, READERS
from tests.support.disks import MB, fill
from tests.support.servers import until

_LONGEST = 2.5


# -- peers --------------------------------------------------------------------
class _Rogue:
    """Makes the helper site misbehave on chunk requests.

    :param frames: returns the response frames, given this object and the
        number of requested chunks
    :param image: ID of the affected image; None for all images
    :ivar asked: number of affected requests
    """

    def __init__(self, stage, frames, image=None):
        self._image = image
        self._server = stage.sites.helper.agent.peer_server
        self._frames = frames
        self.asked = 0
        self.over = threading.Event()

    def __enter__(self):
        self._honest = dict(self._server._calls)
        self._server._calls.update(
            {
                path: functools.partial(self._answer, self._honest[path])
                for path in (messages.CHUNKS.path, messages.PARTS.path)
            }
        )
        return self

    def __exit__(self, *_):
        self._server._calls.update(self._honest)
        self.over.set()

    def _answer(self, honest, caller, document):
        if self._image not in (None, document.image):
            return honest(caller, document)
        self.asked += 1
        places = getattr(document, 'places', None) or {}
        count = (
            bitmaps.count(places)
            or len(getattr(document, 'names', ()))
            or document.most + 2
        )
        # Claim to have every requested chunk.
        swarm_info = {
            'seen': 1 << 40,
            'given': [
                (f'{HELPER}/{HELPER}', part, bitmaps.ALL) for part in places
            ],
        }
        return messages.FrameStream(
            framing.frames(
                self._frames(self, count),
                framing.pack(swarm_info) if places else b'',
            )
        )


def _until_asked(stage, frames):
    """Misbehave for a while, and until a request arrives or the reads end."""
    with _Rogue(stage, frames) as rogue:
        yield stage.some_seconds(_LONGEST)
        while not rogue.asked and stage.is_moving:
            yield 0.05


def wrong_bytes(stage):
    """The helper sends random bytes."""

    def frames(rogue, count):
        for _ in range(count):
            yield stage.rng.randbytes(stage.rng.randrange(1, 60_000))

    yield from _until_asked(stage, frames)


def stalls(stage):
    """The helper starts a response and stalls until the fault ends."""

    clock = stage.sites.helper.agent.runtime.clock

    def frames(rogue, count):
        clock.wait(rogue.over, 60)
        yield from itertools.repeat(b'', count)

    yield from _until_asked(stage, frames)


def lies(stage):
    """The helper claims to have all chunks and sends none."""
    yield from _until_asked(
        stage, lambda rogue, count: itertools.repeat(b'', count)
    )


def floods(stage):
    """The helper sends endless responses and floods its peers with
    requests.
    """
    piece = stage.rng.randbytes(100_000)

    def frames(rogue, count):
        while not rogue.over.is_set():
            yield piece

    def ask(rogue, peer):
        while not rogue.over.is_set():
            with contextlib.suppress(errors.GeoError):
                with peer.chunks(
                    stage.image.id, stage.image.manifest, stage.image.names
                ) as response:
                    next(iter(response))

    with _Rogue(stage, frames) as rogue:
        asking = [
            threading.Thread(target=ask, args=(rogue, peer), daemon=True)
            for peer in stage.sites.helper.agent.peers.values()
            for _ in range(4)
        ]
        for thread in asking:
            thread.start()
        yield stage.some_seconds(_LONGEST)
    for thread in asking:
        thread.join(60)


def inflates(stage):
    """The helper sends small frames that decompress to the maximum size."""
    most = framing.BLOB_MAXIMUM

    def frames(rogue, count):
        yield from itertools.repeat(bytes(most), count)

    yield from _until_asked(stage, frames)


def petabyte(stage):
    """The helper places an image at a reader's site that claims ten megabytes,
    but whose small manifest lists a petabyte.
    """
    helper = stage.sites.helper
    image = str(uuid.UUID(int=stage.rng.getrandbits(128)))
    chunk = stage.rng.randbytes(100)
    entry = struct.pack('<I', MAXIMUM) + name_of(chunk)
    chunks, holes, hole, times = 29_000, 25, (1 << 31) - 1, 20_000
    segment = b'GGS1' + chunks * entry + holes * b'\xff\xff\xff\xff'
    length = chunks * MAXIMUM + holes * hole
    root = struct.pack('<4sQI', b'GGM1', times * length, times)
    root += times * struct.pack(
        '<QI32s', length, len(segment), name_of(segment)
    )

    def frames(rogue, count):
        """Send the root, the segment and then chunks, in request order."""
        yield (root, segment, chunk)[min(rogue.asked, 3) - 1]
        yield from itertools.repeat(chunk, count - 1)

    # Keep the helper's own, honest agent from pulling the image.
    helper.agent.chunks.observe = lambda image_info: LocalReplica()
    with _Rogue(stage, frames, image) as rogue:
        uploads.record(
            helper.records,
            HELPER,
            image,
            name_of(root),
            10_000_000,
            geo_policy='sites',
            geo_sites=stage.rng.choice(READERS),
        )
        helper.agent.sync_service.written()
        until(lambda: rogue.asked > 2, 60, 'a site that takes it')
        yield stage.some_seconds(_LONGEST)
        delete(helper, image)
        helper.agent.sync_service.written()
    del helper.agent.chunks.observe


# -- links --------------------------------------------------------------------
def _some_links(stage):
    """Choose one or all outgoing links of a reader to fail."""
    stage.cuts_links = True
    reader = stage.rng.choice(READERS)
    links = [
        link for ends, link in stage.sites.links.items() if ends[0] == reader
    ]
    if stage.rng.random() < 0.5:
        return links
    return [stage.sites.links[reader, ORIGIN]]


def one_way(stage):
    """Drop the traffic in one direction."""
    ways = [
        stage.rng.choice((link.there, link.back))
        for link in _some_links(stage)
    ]
    for way in ways:
        way.is_cut = True
    yield stage.some_seconds(2 * _LONGEST)
    for way in ways:
        way.is_cut = False


def flapping(stage):
    """All connections break, again and again."""
    links = _some_links(stage)
    for _ in range(stage.rng.randrange(3, 10)):
        for link in links:
            link.there.is_cut = link.back.is_cut = True
            link.break_connections()
        yield stage.some_seconds(0.3)
        for link in links:
            link.there.is_cut = link.back.is_cut = False
        yield stage.some_seconds(0.5)


def delay_spikes(stage):
    """A round trip takes up to three seconds, at times."""
    ways = [
        way for link in _some_links(stage) for way in (link.there, link.back)
    ]
    for _ in range(stage.rng.randrange(1, 4)):
        for way in ways:
            way.delay = stage.some_seconds(1.5)
        yield stage.some_seconds(1.0)
        for way in ways:
            way.delay = 0.0
        yield stage.some_seconds(0.5)


# -- nodes --------------------------------------------------------------------
def killed(stage):
    """Agents are killed, and started again."""
    for _ in range(stage.rng.randrange(1, 3)):
        node = stage.sites[stage.rng.choice((ORIGIN, *READERS))]
        stage.cuts_links = True
        stage.kill(node)
        yield stage.some_seconds(0.5)
        node.start()
        node.wait()


def disk_full(stage):
    """Fill the disk so that the replicas do not fit but the upload reserve
    remains.
    """
    # Data that could not be stored is transferred again.
    stage.comes_again += 1.0
    node = stage.sites[READERS[0]]
    stage.short_of_room.add(node.name)
    copies, share = stage.rng.uniform(1, 4) * MB, UPLOAD_RESERVE / 100
    left = (copies + share * node.store.used_bytes()) / (1 - share)
    taken = fill(node.directory / 'chunks', int(left) + RESERVE)
    while node.store.capacity().free_for_replicas > 0 and stage.is_moving:
        yield 0.05
    yield stage.some_seconds(_LONGEST)
    taken.unlink()


def disk_brimful(stage):
    """Fill the disk to the last byte."""
    # Data that could not be stored is transferred again.
    stage.comes_again += 1.0
    stage.fills_disks = True
    node = stage.sites[READERS[0]]
    stage.short_of_room.add(node.name)
    path = node.directory / 'chunks' / 'something else'
    with open(path, 'wb', buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(MB))
    yield stage.some_seconds(_LONGEST)
    path.unlink()


OF_PEERS = (wrong_bytes, stalls, lies, floods, inflates, petabyte)
OF_LINKS = (one_way, flapping, delay_spikes)
OF_DISKS = (disk_full, disk_brimful)
ALL = (*OF_PEERS, *OF_LINKS, *OF_DISKS, killed)
