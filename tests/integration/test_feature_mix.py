# SPDX-License-Identifier: Apache-2.0
"""A stateful test of the features that decide where image data is kept.

Each seed performs every operation at least once, in random order, on a cloud
of four real agents. The invariant: every active image can be read with the
right bytes, from the running sites or from a backup that reported success.
"""

import contextlib
import hashlib
import random
import uuid

import pytest
from geolab import uploads

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.progress import ignore_progress
from glance_geo.db.api import DataAPI, NoAgent
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.operations import (
    backups,
    drain,
    referenced_data,
    restore,
    trash,
)
from glance_geo.operations.adoption.cleanup import OldCopyDeleter
from glance_geo.operations.adoption.copier import ImageCopier
from glance_geo.operations.adoption.verification import GeoStore
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from tests.support import agents
from tests.support.agents import Commands, Site, wait
from tests.support.callers import ADMIN
from tests.support.migrations import Files
from tests.support.tiers import variants

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture

POLICIES = (
    {},
    {'geo_policy': 'spread'},
    {'geo_policy': 'replicas'},
    {'geo_policy': 'local'},
    {'geo_policy': 'everywhere', 'geo_zones': '{home},rennes'},
)


class Node(Site):
    trash_days = 1

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.api = DataAPI(self.records, NoAgent())

    def call(self, path, **message):
        return self.agent.local_server._dispatch(path, message)

    def bits(self, image):
        record = self.records.get('image', image)
        return None if record is None else read_image_info(record)

    def has(self, image_info):
        here, total, _ = self.store.view(
            image_info.names, *image_info.manifests
        ).chunk_counts()
        return here == total > 0


def read(store, image_info, source):
    reader = ImageReader(
        store, image_info.location_image_id, *image_info.manifests, source
    )
    return b''.join(reader.read()[0])


class Cloud:
    """The nodes, and the writes that they acknowledged.

    :ivar images: id -> data of each active image
    """

    def __init__(self, directory, authority, rng):
        self.folder, self.rng, self.images = directory, rng, {}
        shared = MemoryBackend()
        self.nodes = [
            Node('paris', directory, authority, 'a', shared),
            Node('paris', directory, authority, 'b', shared),
            Node('rennes', directory, authority),
            Node('nantes', directory, authority),
        ]
        for node in self.nodes:
            node.serve()
        first = {node.name: node for node in reversed(self.nodes)}
        for node in self.nodes:
            peers = [peer for peer in first.values() if peer.name != node.name]
            node.connect(peers, finds=True)
            node.run()

    def stop(self):
        for node in self.nodes:
            node.stop()

    @contextlib.contextmanager
    def unreachable(self, nodes):
        for node in nodes:
            node.serving.stop()
        try:
            yield
        finally:
            for node in nodes:
                node.serve(node.port)

    def sync(self, image):
        """Wait until all sites have the same record of an image."""
        for node in self.nodes:
            node.agent.sync_service.written()

        def is_same():
            first, *others = (
                node.records.get('image', image) for node in self.nodes
            )
            return all(other == first for other in others)

        wait(is_same)

    def readers(self, image, nodes):
        """Return the nodes at which placement allows an image."""
        return [
            node
            for node in nodes
            if decisions.decide(
                node.records, node.bits(image), node.name
            ).allowed
        ]

    def can_read(self, node, image):
        try:
            data = read(node.store, node.bits(image), node.agent.storage)
        except errors.ImageDataUnavailable:
            return False
        assert data == self.images[image]
        return True

    def check(self, nodes):
        """The invariant, for the nodes that are switched on."""
        for image in self.images:
            readers = self.readers(image, nodes)
            assert readers, image
            node = self.rng.choice(readers)
            # An agent needs a moment to notice that a peer is back.
            wait(lambda node=node, image=image: self.can_read(node, image))

    def _new_id(self):
        return str(uuid.UUID(int=self.rng.getrandbits(128), version=4))

    # -- operations ----------------------------------------------------------
    def create(self, policy=None):
        node, image = self.rng.choice(self.nodes), self._new_id()
        policy = self.rng.choice(POLICIES) if policy is None else policy
        self.images[image] = data = self.rng.randbytes(400_000)
        properties = {
            name: value.format(home=node.name)
            for name, value in policy.items()
        }
        uploads.create(
            node.records, node.store, node.name, image, data, **properties
        )
        self.sync(image)
        return image

    def adopt(self):
        node, image = self.rng.choice(self.nodes), self._new_id()
        self.images[image] = data = self.rng.randbytes(200_000)
        file = self.folder / image
        file.write_bytes(data)
        location = {
            'url': f'file://{file}',
            'metadata': {},
            'status': 'active',
        }
        node.api.image_create(
            ADMIN,
            {
                'id': image,
                'status': 'active',
                'size': len(data),
                'os_hash_algo': 'sha256',
                'os_hash_value': hashlib.sha256(data).hexdigest(),
                'locations': [location],
            },
        )
        parts = node.records, Files(), GeoStore('geo', node.store, False)
        copier = ImageCopier(
            *parts, lambda: ('k1', uploads.KEY), node.api.placement
        )
        assert not any(outcome.is_problem for outcome in copier.run([image]))
        assert not any(
            outcome.is_problem
            for outcome in OldCopyDeleter(*parts).run([image])
        )
        self.sync(image)

    def evict(self, nodes=None):
        """Try to evict every replica, and free the space."""
        for node in self.rng.sample(
            nodes or self.nodes, len(nodes or self.nodes)
        ):
            for image in self.images:
                with contextlib.suppress(errors.ReplicaRequired):
                    node.call('/evict', of=image)
            node.call('/collect')

    def drain(self):
        """Drain a site, evict at the other sites, and switch the site off."""
        node = self.rng.choice(self.nodes)
        leaving = [member for member in self.nodes if member.name == node.name]
        staying = [member for member in self.nodes if member.name != node.name]
        commands = Commands(node)
        drain.drain(commands, ignore_progress, False)

        def is_over():
            state = commands.call('/drained', {})['drain']
            return state and (
                state['safe']
                or (
                    state['scanned']
                    and state['stuck']
                    and not state['waiting']
                )
            )

        wait(is_over, 120)
        result = drain.drain(commands, ignore_progress, True)
        self.evict(staying)
        handed_off = {
            image: data
            for image, data in self.images.items()
            if image not in result.stuck and self.readers(image, staying)
        }
        assert not result.safe or handed_off == self.images
        everything, self.images = self.images, handed_off
        with self.unreachable(leaving):
            self.check(staying)
        self.images = everything
        drain.cancel(Commands(self.rng.choice(leaving)))

    def trash_and_restore(self):
        image = self.rng.choice(sorted(self.images))
        self.sync(image)
        deleter, editor = self.rng.sample(self.nodes[1:], 2)
        with self.unreachable(self.nodes):
            deleter.api.image_destroy(ADMIN, image)
            editor.api.image_update(ADMIN, image, {'name': 'still in use'})
            # The deleting site frees its replica before it sees the change.
            for node in self.nodes:
                node.call('/collect')
        data = self.images.pop(image)
        self.sync(image)
        node = self.rng.choice(self.nodes)
        wait(lambda: self._has_all_records(node))
        try:
            restored = trash.restore(node.api, image, 1, node.has).id
        except errors.ConfigurationInvalid as error:
            assert 'no site reports' in str(error)
            self.create()
        else:
            self.images[restored] = data
            self.sync(restored)
        trash.purge(node.records, image, 1)
        self.sync(image)
        for node in self.nodes:
            node.call('/collect')

    def _has_all_records(self, node):
        return all(
            node.records.replication.vector()
            == member.records.replication.vector()
            for member in self.nodes
        )

    def backup(self):
        """Back up a node, hide a pack, back up again, and restore."""
        node = self.rng.choice([n for n in self.nodes if n.store.pack_files()])
        name = node.agent.node
        directory = self.folder / f'backup-{name.replace("/", "-")}'

        def save():
            return backups.create(
                directory, node.name, name, node.records, node.store
            )

        first = save()
        assert not first.damaged_images and not first.lost_packs
        pack = max(node.store.pack_files(), key=lambda p: p.stat().st_size)
        hidden = pack.rename(self.folder / 'hidden')
        node.call('/collect')
        second = save()
        covered = self.images.keys() - set(second.not_covered)
        with self._restored(directory, node) as store:
            for image in covered:
                data = read(store, node.bits(image), NoSource())
                assert data == self.images[image]
        # The other images of the lost pack must be readable without the node.
        others = [member for member in self.nodes if member is not node]
        lost = set(second.not_covered) - set(first.not_covered)
        for image in lost & self.images.keys():
            reader = self.rng.choice(self.readers(image, others))
            wait(lambda at=reader, image=image: self.can_read(at, image))
        # The disk is back, as after a repair.
        hidden.rename(pack)
        node.store.check_consistency()
        node.call('/collect')

    @contextlib.contextmanager
    def _restored(self, directory, node):
        """Yield a new chunk store that is restored from a backup."""
        path, name = self.folder / self._new_id(), node.agent.node
        referenced = referenced_data.ReferencedData(
            referenced_data.list_locations(
                node.records, node.name, name, False
            ),
            lambda image: referenced_data.has_image_record(
                node.records, image
            ),
        )
        chosen = restore.select_backup(directory, False, True)
        backups.verify(directory, chosen)
        target = restore.RestoreTarget(
            name, str(path), '', None, lambda: referenced
        )
        restore.restore(directory, chosen, target)
        with contextlib.closing(ChunkStore(path)) as store:
            yield store


@pytest.mark.parametrize('seed', variants(range(24), each_time=range(2)))
def test_p8_every_active_image_stays_readable(tmp_path, authority, rng, seed):
    cloud = Cloud(tmp_path, authority, random.Random(rng.random()))
    operations = [
        *(cloud.create, cloud.adopt, cloud.evict, cloud.drain),
        *(cloud.trash_and_restore, cloud.backup),
    ]
    operations += rng.choices(operations, k=3)
    rng.shuffle(operations)
    try:
        wait(
            lambda: all(
                len(n.agent.peer_table.members()) == 3 for n in cloud.nodes
            )
        )
        for policy in (*POLICIES[:2], rng.choice(POLICIES[2:])):
            cloud.create(policy)
        for operation in operations:
            print(operation.__name__)
            operation()
            cloud.check(cloud.nodes)
    finally:
        cloud.stop()
