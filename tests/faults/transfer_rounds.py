# SPDX-License-Identifier: Apache-2.0
"""A round: images move between sites, something fails meanwhile, and then it
is looked at what clients were told, and what disks and links have of it."""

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
# Mostly it is a hundredth, headers and manifests included; a request that was
# on its way to somebody who fails is made again.
_COMES_AGAIN = 0.3


def within(seconds, work):
    """Do some work, which may take so long."""
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(seconds)
    assert not thread.is_alive(), f'{work} goes on for ever'


class Image:
    """An image that a site has, and what is in it."""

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
    """A client that reads an image, or some of it.

    :ivar got: bytes that it was given
    :ivar error: why it failed, if it did
    :ivar wrong: what it was told that is not so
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
    """A client that uploads small images at a site, one after the other.

    :ivar images: those that it was told are there
    :ivar errors: why others are not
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
    """One round.

    :param seed: all but the machine's own time is made from it
    :ivar image: which is read everywhere
    :ivar killed: nodes whose agents were
    :ivar short_of_room: nodes whose disks were full for a while
    :ivar cuts_links: what has not begun to be read may fail
    :ivar fills_disks: uploads may fail
    :ivar comes_again: share of what a site lacks that may cross a link twice:
        what was on its way when something failed, and what nobody could store
    """

    def __init__(self, sites, seed):
        self.sites, self.rng = sites, random.Random(seed)
        self.killed, self.short_of_room = set(), set()
        self.cuts_links = self.fills_disks = False
        self.comes_again = _COMES_AGAIN
        self._reads, self._failed = [], []
        self._lost = dict.fromkeys(READERS, 0)

    # -- for faults -------------------------------------------------------
    def some_seconds(self, most):
        return self.rng.uniform(0.05, most)

    def kill(self, node):
        """Kill an agent. What had crossed its links and was not durable yet
        comes again; how much that is depends on the machine's load."""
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
        """Whether somebody still reads."""
        return any(read.is_alive() for read in self._reads)

    # -- what happens -----------------------------------------------------
    def run(self, *faults):
        """Let some faults strike at once."""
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
            Read(sites[name], self.image, *its)
            for name in READERS
            for its in ((), self._range(), self._range())
        ]
        refused = Read(self._second, self.kept)
        uploads = Uploads(self._first, random.Random(rng.random()))
        for each in (*self._reads, refused, uploads):
            each.start()
        self._strike(faults)
        uploads.over.set()
        for each in (*self._reads, refused, uploads):
            each.join(_DEADLINE)
            assert not each.is_alive(), f'{each} goes on for ever'
        self._took = time.monotonic() - self._began
        self._look_at_clients(uploads)
        self._look_at_rights(refused)
        self._look_at_rates()
        self._look_at_bytes(self.short_of_room)
        for node, before in memory.items():
            if node.name not in self.killed:
                assert node.memory - before < _MEMORY, node.name  # P7
        self._settle(uploads.images)
        # By now all has come, also where the first reads failed.
        self._look_at_bytes(
            {self._first.name, self._second.name} - self.short_of_room
        )
        self._look_at_disks()
        # Also those of which a client got an error, and that are there.
        for record in list(self._first.records.list('image')):
            if 'deletion' not in record.fields:
                delete(sites[ORIGIN], record.id)
        sites.is_sound = True

    def _make_images(self):
        """Make one that is read everywhere, and has come to the helper in
        part, and one that placement wants at one of the readers' sites, and
        nowhere else."""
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
        """Let faults begin when some of the image has come, and end."""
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
        for each in threads:
            each.start()
        for each in threads:
            each.join()
        # A fault says what it alone may cost.
        self.comes_again += max(0, len(faults) - 1) * _COMES_AGAIN
        assert not self._failed, self._failed

    def _drive(self, fault):
        try:
            for seconds in fault:
                time.sleep(seconds)  # for so long it lasts
        except Exception as error:
            self._failed.append(error)

    # -- what came of it --------------------------------------------------
    def _look_at_clients(self, uploads):
        for read in self._reads:
            assert not read.wrong, read  # P2
            if read.error:
                # What has begun waits, and breaks only if it waits in vain.
                assert self.cuts_links and not read.got, read
        for error in uploads.errors:  # P1, P6
            assert isinstance(error, errors.GeoError), repr(error)
            assert self.fills_disks, repr(error)

    def _look_at_rights(self, refused):
        """P7: nobody gets an image whose bits may not be there."""
        assert refused.error and not refused.got, refused
        if refused.site.name not in self.killed:
            assert isinstance(refused.error, errors.PlacementForbidden), (
                refused
            )
        peer = self.sites.helper.agent.peers[ORIGIN]
        with pytest.raises(errors.PeerRefused):
            self._ask(peer, self.kept, self.kept.names)
        # Nor by what it knows of them, as if they were another one's.
        assert not any(self._ask(peer, self.image, self.kept.names[:9]))

    @staticmethod
    def _ask(peer, image, names):
        with peer.chunks(image.id, image.manifest, names) as frames:
            return list(frames)

    def _look_at_rates(self):
        most = 1.05 * RATE * (self._took + BURST_SECONDS)
        for name in READERS:
            came = self._came(name)
            assert came <= most, f'P6: {name}: {came} bytes, not {most}'

    def _look_at_bytes(self, nodes):
        for name in READERS:
            if self.sites[name].name not in nodes:
                continue
            came = self._came(name)
            missing = self.image.stored
            if name == READERS[0]:
                missing += self.kept.stored
            print(f'  {name}: {came / missing:.3f} of what it lacked')
            assert (
                came <= (1 + self.comes_again) * missing + self._lost[name]
            ), f'P5: {name}: {came} bytes for {missing}'

    def _settle(self, uploaded):
        """Wait until all is as it was to be: what failed has ended."""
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
                # A read is served also where its bytes can't be kept.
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
        # P1, P8: what is told to be here is here, also without the others.
        for why, site, image in held:
            read = Read(site, image, source=NoSource())
            read.run()
            assert not (read.wrong or read.error), f'{why}: {read}'

    def _reads_well(self, site, image, source=None):
        read = Read(site, image, source=source)
        read.run()
        assert not read.wrong, read
        return not read.error

    def _look_at_disks(self):
        """P2, P7, P8: nothing is damaged, half-kept, or where it may not
        be."""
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
                found = store.index.query('SELECT name FROM chunks')
                assert secret.isdisjoint(name for (name,) in found)
