# SPDX-License-Identifier: Apache-2.0
"""One round of the placement fault test.

Clients work at all sites while a fault is injected. The round then checks that
every acknowledged change has reached every site, and that replicas match the
placement policies.
"""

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
"""The zone of each site."""
DISK_MIB = 512
"""Size of the disk of ``rennes``, if one is mounted."""

_DEADLINE = 120
_PAUSE_SECONDS = 0.15
_NONCE = '0' * 16


class Sites(Cloud):
    """All sites of the test.

    :param disk: function that mounts a disk, given a directory and a size in
        MiB; None to mount no disk
    :ivar is_sound: whether the next round may reuse the sites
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
        # An unknown site cannot be named in a policy or retired.
        until(self._know_each_other, _DEADLINE, 'sites that know each other')

    def _know_each_other(self):
        return all(
            node.records.get('site', name) for node in self for name in ZONES
        )


class Image:
    """The expected state of an image, according to acknowledged requests.

    :ivar home: the site that created the image
    :ivar placement: the latest placement properties
    :ivar barred: sites that no placement of the image has ever allowed
    :ivar is_deleted: whether a deletion was acknowledged
    :ivar is_certain: False if changes may have been lost with their site
    :ivar changed: time of the last acknowledged change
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
        """Remove the sites that ``placement`` allows from ``barred``."""
        self.barred -= {
            site
            for site, zone in ZONES.items()
            if policy.decide(placement, self.home, site, ZONES, zone).allowed
        }

    def __str__(self):
        return f'{self.id} of {self.home}, {self.placement}'


def _some_placement(rng, home):
    """Return random placement properties."""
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
    """A thread that creates, updates, reads and deletes images at one site, as
    glance-api does.

    :param most: maximum number of images to create
    :ivar turn: lock held during each operation
    :ivar images: the images whose creation was acknowledged
    :ivar errors: unexpected errors
    :ivar may_fail: whether a ``GeoError`` is expected from the site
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
        return [image for image in self.images if not image.is_deleted]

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
        """Run a random operation, which must not depend on another site
        (P3).
        """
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
            # Glance deletes data that it cannot register.
            self.node.store.refs.queue_check(image.id, image.manifest, _NONCE)
            raise
        self.images.append(image)

    def _read(self, image):
        reads(self.node, image, NoSource())

    def _read_others(self, image):
        """Read another site's image, which may fail but not return wrong
        data.
        """
        other = self._rng.choice(self._others)
        images = list(other.images)
        if images:
            try:
                reads(self.node, self._rng.choice(images))
            except errors.GeoError:
                pass

    def _place(self, image):
        new = _some_placement(self._rng, image.home)
        image.allow(new)  # before any site sees the change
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
    """Read an image on a node and verify its data; reader errors propagate."""
    pieces, _ = ImageReader(
        node.store, image.id, image.manifest, source or node.source
    ).read()
    assert b''.join(pieces) == image.data, f'{image}: wrong bytes'  # P2


class Round:
    """One round of client activity, faults and checks.

    :param seed: determines everything except timing
    :param most: maximum number of images per client; the round waits for the
        placement of each
    :ivar killed: nodes whose agents were killed
    :ivar gone: sites that are permanently lost
    :ivar clients: the client of each site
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
                # A live view, because later clients do not exist yet.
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
        return any(client.is_alive() for client in self.clients.values())

    # -- running a round --------------------------------------------------
    def run(self, *faults):
        """Inject the faults one after the other, then check the result."""
        self.sites.is_sound = False
        for client in self.clients.values():
            client.start()
        time.sleep(self.some_seconds(1.0))  # let clients create some images
        for fault in faults:
            for seconds in fault(self):
                time.sleep(seconds)  # duration of this step
        for client in self.clients.values():
            client.over.set()
        for site, client in self.clients.items():
            client.join(_DEADLINE)
            assert not client.is_alive(), f'{site}: a client waits for ever'
            assert not client.errors, (site, client.errors)  # P1, P3
        print(f'  {len(self.images)} images')
        self.settle()
        self._clean_up()
        self.sites.is_sound = not self.gone

    @property
    def images(self):
        return [
            image
            for client in self.clients.values()
            for image in client.images
        ]

    @property
    def nodes(self):
        """The nodes of the surviving sites."""
        return [node for node in self.sites if node.site not in self.gone]

    def settle(self):
        """Wait until metadata and replicas match the expected state."""
        try:
            until(lambda: not self._find_discrepancy(), _DEADLINE)
        except TimeoutError:
            raise AssertionError(self._wrong) from None

    def _find_discrepancy(self):
        """Return the first remaining discrepancy, or None."""
        self._wrong = next(
            (wrong for image in self.images for wrong in self._faults(image)),
            None,
        )
        return self._wrong

    def _faults(self, image):
        """Yield the discrepancies of one image."""
        records_by_node = {
            node: node.records.get('image', image.id) for node in self.nodes
        }
        if not image.is_certain:
            # The image may be lost with its site, but all sites must agree.
            there = {
                record is not None and not read_image_info(record).deleted
                for record in records_by_node.values()
            }
            if len(there) > 1:
                yield f'{image}: only some sites know it'
            return
        for node, record in records_by_node.items():
            where = f'{image}, at {node.site}'
            if record is None:
                if not image.is_deleted:
                    yield f'{where}: unknown'  # P4
                continue
            image_info = read_image_info(record)
            if image_info.deleted is not image.is_deleted:
                yield f'{where}: {"live" if image.is_deleted else "deleted"}'
            elif not image_info.deleted:
                yield from self._misplaced(image, node, image_info, where)

    def _misplaced(self, image, node, image_info, where):
        """Yield missing and forbidden replicas of an image on a node."""
        if dict(image_info.properties) != image.placement:
            yield f'{where}: placed by {image_info.properties}'  # P4
            return
        placement = decisions.Placement(node.records, image_info)
        if image.placement.get('geo_policy') == policy.REPLICAS:
            required = policy.parse_replica_count(
                image.placement.get('geo_replicas')
            )
            possible = sum(
                policy.is_in_zones(
                    policy.zone_patterns(image.placement),
                    member.site,
                    ZONES[member.site],
                )
                for member in self.nodes
            )
            chosen = placement.selected_replicas
            here = {member.site for member in self.nodes}
            if chosen is None or len(here.intersection(chosen.sites)) < min(
                required, possible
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

    def _clean_up(self):
        """Delete all images and check that no data remains (P8)."""
        node = self.nodes[0]
        for image in self.images:
            record = node.records.get('image', image.id)
            # An uncertain deletion may have been undone.
            if record is not None and not read_image_info(record).deleted:
                delete(node, image.id)
            image.is_deleted = True
        self.settle()

        def is_empty(node):
            node.collect()
            node.store.collect()  # the packs that glance-api wrote last
            # A restore may bring back data of an image that no other site
            # knows. Its record might still arrive.
            return not any(
                node.records.images_of(ref.image)
                for ref in node.store.refs.all()
            )

        for node in self.nodes:
            until(lambda its=node: is_empty(its), 60, f'empty at {node.site}')


class _Values:
    """A live, indexable view of the values of a mapping."""

    def __init__(self, mapping):
        self._found = mapping

    def __len__(self):
        return len(self._found)

    def __getitem__(self, at):
        return list(self._found.values())[at]
