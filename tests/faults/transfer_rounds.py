# SPDX-License-Identifier: Apache-2.0
"""One round of the transfer fault test.

Images are transferred while faults are injected. The round then checks client
results, disk contents and traffic.
"""

import random
import threading
import time
import uuid

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.transfer.token_bucket import BURST_SECONDS
from glance_geo.store.chunks import check
from glance_geo.store.download import ImageReader, NoSource
from tests.faults.real_sites import delete
from tests.faults.transfer_sites import ORIGIN, RATE, READERS
from tests.support.servers import until

_DEADLINE = 90
_UPLOAD_SECONDS = 0.5
_MEMORY = 128 << 20
# Allowed overhead. It is usually 1%, including headers and manifests, but
# requests in flight to a failing peer are repeated.
_RETRANSMIT_FRACTION = 0.3


def within(seconds, work):
    """Run ``work`` and fail if it takes longer than ``seconds``."""
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(seconds)
    assert not thread.is_alive(), f'{work} goes on for ever'


class Image:
    """A random image created at a site, with its data and chunk names."""

    def __init__(self, site, rng, size, **placement):
        self.id = str(uuid.UUID(int=rng.getrandbits(128)))
        hole = rng.randrange(size)
        self.data = (
            rng.randbytes(hole) + bytes(300_000) + rng.randbytes(size - hole)
        )
        self.manifest = uploads.create(
            site.records,
            site.store,
            site.name.partition('/')[0],
            self.id,
            self.data,
            **placement,
        )
        view = site.store.view([self.id], self.manifest)
        self.names = [name for names, _ in view.walk() for name in names]
        self.stored = view.chunk_counts()[2]


class Read(threading.Thread):
    """A client that reads an image or a range of it.

    :ivar got: number of bytes received
    :ivar error: the ``GeoError`` of a failed read
    :ivar wrong: description of wrong data or of an unexpected exception
    """

    def __init__(self, site, image, start=0, length=None, source=None):
        super().__init__(daemon=True)
        self.site, self.image, self.range = site, image, (start, length)
        self._source = source or site.source
        self.error = self.wrong = None
        self.got = 0

    def run(self):
        start, length = self.range
        expected = memoryview(self.image.data)[start:]
        if length is not None:
            expected = expected[:length]
        try:
            pieces, _ = ImageReader(
                self.site.store,
                self.image.id,
                self.image.manifest,
                self._source,
            ).read(start, length)
            for piece in pieces:
                if expected[self.got :][: len(piece)] != piece:
                    self.wrong = f'other bytes from {start + self.got} on'
                    return
                self.got += len(piece)
        except errors.GeoError as error:
            self.error = error
        except Exception as error:
            self.wrong = f'{error!r}'
        else:
            if self.got < len(expected):
                self.wrong = (
                    f'an end after {self.got} of {len(expected)} bytes'
                )

    def __str__(self):
        return f'{self.site.name} {self.range}: {self.wrong or self.error!r}'


class Uploads(threading.Thread):
    """A client that uploads small images to a site, one after the other.

    :ivar images: the acknowledged images
    :ivar errors: the errors of failed uploads
    """

    def __init__(self, site, rng):
        super().__init__(daemon=True)
        self._site, self._rng = site, rng
        self.images, self.errors = [], []
        self.over = threading.Event()

    def run(self):
        while True:
            size = self._rng.randrange(50_000, 150_000)
            try:
                self.images.append(Image(self._site, self._rng, size))
            except Exception as error:
                self.errors.append(error)
            if self.over.wait(_UPLOAD_SECONDS):
                return


class Round:
    """One round of transfers, faults and checks.

    :param seed: determines everything except timing
    :ivar image: the image that all readers read
    :ivar killed: nodes whose agents were killed
    :ivar short_of_room: nodes whose disks were temporarily full
    :ivar cuts_links: whether reads may fail before their first byte
    :ivar fills_disks: whether uploads may fail
    :ivar comes_again: fraction of the missing data that may be transferred
        twice, because it was in flight or could not be stored
    """

    def __init__(self, sites, seed):
        self.sites, self.rng = sites, random.Random(seed)
        self.killed, self.short_of_room = set(), set()
        self.cuts_links = self.fills_disks = False
        self.comes_again = _RETRANSMIT_FRACTION
        self._reads, self._failed = [], []
        self._lost = dict.fromkeys(READERS, 0)

    # -- for faults -------------------------------------------------------
    def some_seconds(self, most):
        return self.rng.uniform(0.05, most)

    def kill(self, node):
        """Kill an agent and allow its received but not yet durable data to be
        sent again. The amount depends on the machine's load.
        """
        self.killed.add(node.name)
        node.kill()
        if node.site in READERS:
            durable = sum(
                node.store.view([image.id], image.manifest).chunk_counts()[2]
                for image in (self.image, self.kept)
            )
            self._lost[node.site] = max(0, self._came(node.site) - durable)

    @property
    def is_moving(self):
        """Whether a read is still running."""
        return any(read.is_alive() for read in self._reads)

    # -- running a round --------------------------------------------------
    def run(self, *faults):
        """Inject the faults concurrently, then check the result."""
        sites, rng = self.sites, self.rng
        sites.is_sound = False
        self._first, self._second = (sites[name] for name in READERS)
        self._before = {name: sites.came_to(name) for name in READERS}
        self._make_images()
        self._began = time.monotonic()
        for node in sites.nodes.values():
            node.forget_memory()
        memory = {node: node.memory for node in sites.nodes.values()}
        self._reads = [
            Read(sites[name], self.image, *byte_range)
            for name in READERS
            for byte_range in ((), self._range(), self._range())
        ]
        refused = Read(self._second, self.kept)
        uploads = Uploads(self._first, random.Random(rng.random()))
        for thread in (*self._reads, refused, uploads):
            thread.start()
        self._strike(faults)
        uploads.over.set()
        for thread in (*self._reads, refused, uploads):
            thread.join(_DEADLINE)
            assert not thread.is_alive(), f'{thread} goes on for ever'
        self._took = time.monotonic() - self._began
        self._check_clients(uploads)
        self._check_authorization(refused)
        self._check_rates()
        self._check_traffic(self.short_of_room)
        for node, before in memory.items():
            if node.name not in self.killed:
                assert node.memory - before < _MEMORY, node.name  # P7
        self._settle(uploads.images)
        # All data has now arrived, even where the first reads failed.
        self._check_traffic(
            {self._first.name, self._second.name} - self.short_of_room
        )
        self._check_disks()
        # Include images that exist although their upload reported an error.
        for record in list(self._first.records.list('image')):
            if 'deletion' not in record.fields:
                delete(sites[ORIGIN], record.id)
        sites.is_sound = True

    def _make_images(self):
        """Create the two images of the round.

        All readers read the first, and the helper caches part of it. The
        second is placed only at the origin and the first reader.
        """
        origin, rng = self.sites[ORIGIN], self.rng
        self.image = Image(origin, rng, rng.randrange(5_000_000, 8_000_000))
        self.kept = Image(
            origin,
            rng,
            rng.randrange(1_000_000, 2_000_000),
            geo_policy='sites',
            geo_sites=f'{ORIGIN},{self._first.site}',
        )
        until(
            lambda: all(
                site.records.get('image', image.id)
                for site in self.sites
                for image in (self.image, self.kept)
            ),
            _DEADLINE,
            'images known everywhere',
        )
        size = len(self.image.data)
        read = Read(self.sites.helper, self.image, size // 3, size // 3)
        read.run()
        assert not (read.wrong or read.error), read

    def _range(self):
        start = self.rng.randrange(len(self.image.data))
        return start, self.rng.randrange(1, 1_500_000)

    def _came(self, name):
        return self.sites.came_to(name) - self._before[name]

    def _strike(self, faults):
        """Start the faults once part of the image has arrived, and wait for
        their end.
        """
        goal = self.rng.uniform(0.02, 0.8) * len(READERS) * self.image.stored
        until(
            lambda: sum(map(self._came, READERS)) > goal or not self.is_moving,
            _DEADLINE,
            'image under way',
        )
        threads = [
            threading.Thread(target=self._drive, args=(fault(self),))
            for fault in faults
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        # Each fault accounts only for its own overhead.
        self.comes_again += max(0, len(faults) - 1) * _RETRANSMIT_FRACTION
        assert not self._failed, self._failed

    def _drive(self, fault):
        try:
            for seconds in fault:
                time.sleep(seconds)  # duration of this step
        except Exception as error:
            self._failed.append(error)

    # -- checks -----------------------------------------------------------
    def _check_clients(self, uploads):
        for read in self._reads:
            assert not read.wrong, read  # P2
            if read.error:
                # A read that has started waits out the fault.
                assert self.cuts_links and not read.got, read
        for error in uploads.errors:  # P1, P6
            assert isinstance(error, errors.GeoError), repr(error)
            assert self.fills_disks, repr(error)

    def _check_authorization(self, refused):
        """Check that a site excluded by placement gets no image data (P7)."""
        assert refused.error and not refused.got, refused
        if refused.site.name not in self.killed:
            assert isinstance(refused.error, errors.PlacementForbidden), (
                refused
            )
        peer = self.sites.helper.agent.peers[ORIGIN]
        with pytest.raises(errors.PeerRefused):
            self._ask(peer, self.kept, self.kept.names)
        # Requesting the chunks under another image fails too.
        assert not any(self._ask(peer, self.image, self.kept.names[:9]))

    @staticmethod
    def _ask(peer, image, names):
        with peer.chunks(image.id, image.manifest, names) as frames:
            return list(frames)

    def _check_rates(self):
        most = 1.05 * RATE * (self._took + BURST_SECONDS)
        for name in READERS:
            received = self._came(name)
            assert received <= most, (
                f'P6: {name}: {received} bytes, not {most}'
            )

    def _check_traffic(self, nodes):
        for name in READERS:
            if self.sites[name].name not in nodes:
                continue
            received = self._came(name)
            missing = self.image.stored
            if name == READERS[0]:
                missing += self.kept.stored
            print(f'  {name}: {received / missing:.3f} of what it lacked')
            assert (
                received <= (1 + self.comes_again) * missing + self._lost[name]
            ), f'P5: {name}: {received} bytes for {missing}'

    def _settle(self, uploaded):
        """Wait for recovery after the faults have ended."""
        until(
            lambda: self._first.holds(self.kept.manifest, self.kept.id),
            _DEADLINE,
            'the copy that placement wants',
        )
        held = [('planned', self._first, self.kept)]
        held += [('uploaded', self._first, image) for image in uploaded]
        for site in (self._first, self._second):
            until(
                lambda s=site: self._reads_well(s, self.image),
                _DEADLINE,
                f'a read at {site.name}',
            )
            if site.name in self.short_of_room:
                # A read succeeds even if its data cannot be stored.
                until(
                    lambda s=site: (
                        self._reads_well(s, self.image)
                        and self._reads_well(s, self.image, NoSource())
                    ),
                    _DEADLINE,
                    f'a read that is kept at {site.name}',
                )
            else:
                held.append(('read', site, self.image))
        # P1, P8: local replicas are readable without peers.
        for reason, site, image in held:
            read = Read(site, image, source=NoSource())
            read.run()
            assert not (read.wrong or read.error), f'{reason}: {read}'

    def _reads_well(self, site, image, source=None):
        read = Read(site, image, source=source)
        read.run()
        assert not read.wrong, read
        return not read.error

    def _check_disks(self):
        """Check that no store has damaged, unfinished or forbidden data (P2,
        P7, P8).
        """
        secret = set(self.kept.names) - set(self.image.names)
        for site in self.sites:
            within(_DEADLINE, site.collect)
            store = site.store
            assert list(check.check(store, sample_fraction=1.0)) == [], (
                site.name
            )
            left = [*store.dead_sessions(), *store.path.rglob('*.new')]
            assert not left, f'{site.name}: {left}'
            if site.name not in (self.sites[ORIGIN].name, self._first.name):
                rows = store.index.query('SELECT name FROM chunks')
                assert secret.isdisjoint(name for (name,) in rows)
