# SPDX-License-Identifier: Apache-2.0
"""A round: clients work at all sites, and something fails meanwhile. Then it
is looked at whether what they were told is so everywhere, and images are where
their placement wants them."""

import io
import random
import threading
import time
import uuid

from geolab import uploads

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.placement import policy
from glance_geo.store.download import ImageReader, NoSource
from glance_geo.store.upload import upload
from tests.faults.real_sites import Cloud, delete
from tests.support.servers import until

ZONES = {'paris': 'west', 'rennes': 'west', 'nantes': 'east', 'brest': 'east'}
"""The sites, and where they are."""
DISK_MIB = 512
"""Of ``rennes``, if a disk is mounted for it."""

_DEADLINE = 120
_PAUSE_SECONDS = 0.15
_NONCE = '0' * 16


class Sites(Cloud):
    """All of them.

    :param disk: mounts a disk at a folder, of so many MiB; None: none is
    :ivar is_sound: whether the next round may use them
    """

    def __init__(self, folder, disk=None):
        super().__init__(folder, ZONES)
        self.has_disk = disk is not None
        self.is_sound = True
        if disk is not None:
            disk(self['rennes'].folder / 'chunks', DISK_MIB)
        for name, node in self.nodes.items():
            node.values['more'] += f'zone = {ZONES[name]}\n'
        self.start()
        # A site that nobody has heard of can't be named, nor retired.
        until(self._know_each_other, _DEADLINE, 'sites that know each other')

    def _know_each_other(self):
        return all(
            node.records.get('site', name) for node in self for name in ZONES
        )


class Image:
    """What clients were told of an image.

    :ivar home: where it was made
    :ivar placement: its properties, as they were set last
    :ivar barred: sites that its placement never let have it
    :ivar is_deleted: whether a client was told that it is
    :ivar is_certain: False: what was told may be lost, with the site
    :ivar changed: when a client was told something new of it last
    """

    def __init__(self, rng, home):
        self.id = str(uuid.UUID(int=rng.getrandbits(128)))
        self.data = rng.randbytes(rng.randrange(20_000, 150_000))
        self.home, self.placement = home, _some_placement(rng, home)
        self.barred = set(ZONES)
        self.is_deleted = False
        self.is_certain = True
        self.manifest = None
        self.changed = time.monotonic()

    def allow(self, placement):
        """Note which sites may have it by some placement."""
        self.barred -= {
            site
            for site, zone in ZONES.items()
            if policy.decide(placement, self.home, site, ZONES, zone).allowed
        }

    def __str__(self):
        return f'{self.id} of {self.home}, {self.placement}'


def _some_placement(rng, home):
    """Return some of the properties by which images are placed."""
    others = rng.sample(sorted(ZONES), 2)
    return rng.choice(
        [
            {},
            {'geo_policy': 'local'},
            {'geo_policy': 'everywhere'},
            {'geo_policy': 'everywhere', 'geo_zones': ZONES[home]},
            {'geo_policy': 'sites', 'geo_sites': ','.join(others)},
            {'geo_policy': 'replicas'},
            {'geo_policy': 'replicas', 'geo_replicas': '3'},
            {'geo_policy': 'replicas', 'geo_zones': ZONES[home]},
            {'geo_policy': 'spread'},
        ]
    )


class Client(threading.Thread):
    """Somebody who makes images at one site, and changes, reads and deletes
    them, as that site's glance-api does.

    :param most: how many images it makes
    :ivar turn: held while it does one thing
    :ivar images: what it was told
    :ivar errors: what went wrong where nothing should
    :ivar may_fail: the site can't take writes at times, and says so
    """

    def __init__(self, node, rng, others, most):
        super().__init__(daemon=True)
        self.node, self._rng, self._others = node, rng, others
        self._most = most
        self.turn = threading.Lock()
        self.images, self.errors = [], []
        self.over = threading.Event()
        self.may_fail = False

    @property
    def _live(self):
        return [its for its in self.images if not its.is_deleted]

    def run(self):
        while not self.over.wait(_PAUSE_SECONDS * self._rng.random()):
            with self.turn:
                if self.over.is_set():
                    return  # the site was lost while this client waited
                try:
                    self._do_something()
                except Exception as error:
                    if not (
                        self.may_fail and isinstance(error, errors.GeoError)
                    ):
                        self.errors.append(error)

    def _do_something(self):
        """P3: none of this needs another site."""
        own = self._live
        may_make = len(self.images) < self._most
        if may_make and (len(own) < 3 or self._rng.random() < 0.4):
            self._create()
            return
        if not own:
            return
        image = self._rng.choice(own)
        action = self._rng.choice(
            (self._read, self._read_others, self._place, self._delete)
        )
        action(image)

    def _create(self):
        image = Image(self._rng, self.node.site)
        image.allow(image.placement)
        image.manifest = upload(
            self.node.store,
            image.id,
            _NONCE,
            io.BytesIO(image.data),
            len(image.data),
            'sha512',
        ).manifest
        try:
            uploads.record(
                self.node.records,
                image.home,
                image.id,
                image.manifest,
                len(image.data),
                **image.placement,
            )
        except errors.GeoError:
            # Glance deletes what it can't enter.
            self.node.store.refs.queue_check(image.id, image.manifest, _NONCE)
            raise
        self.images.append(image)

    def _read(self, image):
        reads(self.node, image, NoSource())

    def _read_others(self, image):
        """Read an image of another site, which can fail, but not lie."""
        other = self._rng.choice(self._others)
        found = list(other.images)
        if found:
            try:
                reads(self.node, self._rng.choice(found))
            except errors.GeoError:
                pass

    def _place(self, image):
        new = _some_placement(self._rng, image.home)
        image.allow(new)  # before anybody hears of it
        self.node.records.update(
            'image',
            image.id,
            lambda present: {
                f'prop:{name}': {
                    'value': new.get(name, ''),
                    'removed': name not in new,
                }
                for name in {**image.placement, **new}
            },
        )
        image.placement, image.changed = new, time.monotonic()

    def _delete(self, image):
        delete(self.node, image.id)
        image.is_deleted, image.changed = True, time.monotonic()


def reads(node, image, source=None):
    """Read an image at a node; raises as the reader does."""
    pieces, _ = ImageReader(
        node.store, image.id, image.manifest, source or node.source
    ).read()
    assert b''.join(pieces) == image.data, f'{image}: wrong bytes'  # P2


class Round:
    """One round.

    :param seed: all but the machine's own time is made from it
    :param most: images of one client; all wait until each is where it should
        be
    :ivar killed: nodes whose agents were
    :ivar gone: sites that never come back
    :ivar clients: site -> who works there
    """

    def __init__(self, sites, seed, most):
        self.sites, self.rng = sites, random.Random(seed)
        self.killed, self.gone = set(), set()
        self.cuts_links = self.fills_disks = False
        self.comes_again = 0.0
        self.clients = {}
        for node in sites:
            self.clients[node.site] = Client(
                node,
                random.Random(self.rng.random()),
                # All of them, once they are there.
                _Values(self.clients),
                most,
            )
        self._wrong = None

    # -- for faults -------------------------------------------------------
    def some_seconds(self, most):
        return self.rng.uniform(0.05, most)

    def kill(self, node):
        self.killed.add(node.name)
        node.kill()

    @property
    def is_moving(self):
        """Whether clients still work."""
        return any(its.is_alive() for its in self.clients.values())

    # -- what happens -----------------------------------------------------
    def run(self, *faults):
        """Let some faults strike, one after the other."""
        self.sites.is_sound = False
        for client in self.clients.values():
            client.start()
        time.sleep(self.some_seconds(1.0))  # so that there is something
        for fault in faults:
            for seconds in fault(self):
                time.sleep(seconds)  # for so long it lasts
        for client in self.clients.values():
            client.over.set()
        for site, client in self.clients.items():
            client.join(_DEADLINE)
            assert not client.is_alive(), f'{site}: a client waits for ever'
            assert not client.errors, (site, client.errors)  # P1, P3
        print(f'  {len(self.images)} images')
        self.settle()
        self._tidy()
        self.sites.is_sound = not self.gone

    @property
    def images(self):
        return [image for its in self.clients.values() for image in its.images]

    @property
    def nodes(self):
        """Those that are left."""
        return [node for node in self.sites if node.site not in self.gone]

    def settle(self):
        """Wait until all is as clients were told, and as placement wants."""
        try:
            until(lambda: not self._look(), _DEADLINE)
        except TimeoutError:
            raise AssertionError(self._wrong) from None

    def _look(self):
        """Return what is not so yet, if anything."""
        self._wrong = next(
            (wrong for each in self.images for wrong in self._faults(each)),
            None,
        )
        return self._wrong

    def _faults(self, image):
        """Yield what is wrong with one image."""
        known = {
            node: node.records.get('image', image.id) for node in self.nodes
        }
        if not image.is_certain:
            # It may have gone with its site; but for all alike.
            there = {
                record is not None and not read_image_info(record).deleted
                for record in known.values()
            }
            if len(there) > 1:
                yield f'{image}: only some sites know it'
            return
        for node, record in known.items():
            where = f'{image}, at {node.site}'
            if record is None:
                if not image.is_deleted:
                    yield f'{where}: unknown'  # P4
                continue
            bits = read_image_info(record)
            if bits.deleted is not image.is_deleted:
                yield f'{where}: {"live" if image.is_deleted else "deleted"}'
            elif not bits.deleted:
                yield from self._misplaced(image, node, bits, where)

    def _misplaced(self, image, node, bits, where):
        """Yield where its bits are not, and should be, or the other way."""
        if dict(bits.properties) != image.placement:
            yield f'{where}: placed by {bits.properties}'  # P4
            return
        placement = decisions.Placement(node.records, bits)
        if image.placement.get('geo_policy') == policy.REPLICAS:
            wanted = policy.parse_replica_count(
                image.placement.get('geo_replicas')
            )
            possible = sum(
                policy.is_in_zones(
                    policy.zone_patterns(image.placement),
                    its.site,
                    ZONES[its.site],
                )
                for its in self.nodes
            )
            chosen = placement.selected_replicas
            here = {its.site for its in self.nodes}
            if chosen is None or len(here.intersection(chosen.sites)) < min(
                wanted, possible
            ):
                yield f'{where}: {chosen}'
                return
        decision = placement.at(node.site)
        if decision.required:
            keeps = decision.shard.has if decision.shard else all_chunks
            here, total, _ = node.store.view(
                [image.id], image.manifest
            ).chunk_counts(keeps)
            if not here == total > 0:
                yield f'{where}: {here} of {total} chunks are here'  # P8
        if node.site in image.barred and self._has_bytes(node, image):
            yield f'{where}: may not be here, and is'  # P7

    @staticmethod
    def _has_bytes(node, image):
        return bool(
            node.store.view([image.id], image.manifest).chunk_counts()[2]
        )

    def _tidy(self):
        """Delete all that is left; P8: then nothing of it stays."""
        node = self.nodes[0]
        for image in self.images:
            record = node.records.get('image', image.id)
            # One that is not certain may have come back.
            if record is not None and not read_image_info(record).deleted:
                delete(node, image.id)
            image.is_deleted = True
        self.settle()

        def is_empty(node):
            node.collect()
            node.store.collect()  # which its glance-api wrote last
            # A backup may bring an image back that was lost with its site
            # before another one heard of it: its record might come yet.
            return not any(
                node.records.images_of(ref.image)
                for ref in node.store.refs.all()
            )

        for node in self.nodes:
            until(lambda its=node: is_empty(its), 60, f'empty at {node.site}')


class _Values:
    """The values of a map, as it is when they are asked for."""

    def __init__(self, found):
        self._found = found

    def __len__(self):
        return len(self._found)

    def __getitem__(self, at):
        return list(self._found.values())[at]
