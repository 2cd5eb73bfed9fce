# SPDX-License-Identifier: Apache-2.0
"""The steps of a history: user requests, operator commands and faults.

Each action receives a node, an image or None, and a random generator. It does
nothing if it does not apply, so that any subset of a history is a history.
The cloud may refuse any request or command. If it reports success, the action
checks the effect, or records in the ledger what must hold from then on.
"""

import contextlib
import dataclasses
import hashlib

from geolab import uploads

from glance_geo.core.roles import Role
from glance_geo.core.topology import node_name
from glance_geo.operations.adoption.cleanup import OldCopyDeleter
from glance_geo.operations.adoption.copier import ImageCopier
from glance_geo.operations.adoption.verification import GeoStore
from tests.cloud.images import RequestFailed
from tests.model.ledger import Image
from tests.support.migrations import Files

_DAY = 86_400
_MIN_SITES = 2
# The time after which an operator interrupts a command that waits.
_COMMAND_SECONDS = 300
# An eviction that has its lease goes ahead, even if the lease's node is lost.
_EVICTION_SECONDS = 15
_FAST_LINK, _SLOW_LINK = 12e6, 20e3

WEIGHTS = {}
"""The relative frequency of each action, by name."""


def action(weight, needs_image=False):
    """Register a method of ``Actions`` as a possible step."""

    def register(method):
        def run(self, node, image, rng):
            if image or not needs_image:
                with contextlib.suppress(RequestFailed):
                    method(self, node, image, rng)

        WEIGHTS[method.__name__] = weight
        return run

    return register


class Actions:
    """Applies steps to a cloud, and keeps the ledger up to date.

    :ivar label: the label of an image that the current step creates
    :ivar pending: the future of each concurrent request, which yields image
        data or None, and the image
    """

    def __init__(self, cloud, ledger):
        self.label = 0
        self.pending = []
        self._cloud, self._ledger = cloud, ledger
        self._require = ledger.require
        self._backups, self._pauses = {}, []
        self._full = set()

    def _site(self, node):
        return [other for other in self._cloud if other.site == node.site]

    def _others(self, node):
        return [other for other in self._cloud if other.site != node.site]

    def _core(self, node, rng):
        """Return a running node of another core site, or None."""
        cores = [n for n in self._others(node) if n.role is Role.CORE]
        return rng.choice([n for n in cores if _is_running(n)] or [None])

    def _may_go(self, node):
        """Return True if enough sites remain without the site of a node."""
        others = self._others(node)
        return len({other.site for other in others}) >= _MIN_SITES and any(
            other.role is Role.CORE for other in others
        )

    def _succeeds(self, node, *words):
        """Run a command, and return its result if it reports success."""
        result = node.attempt(*words, timeout=_COMMAND_SECONDS)
        return None if result.status else result

    # -- users ------------------------------------------------------------
    def _placement(self, node, rng):
        zone = self._ledger.zones[node.site]
        return rng.choice(
            (
                {},
                {},
                {'geo_policy': 'local'},
                {'geo_policy': 'everywhere'},
                {'geo_policy': 'everywhere', 'geo_zones': zone},
                {'geo_policy': 'replicas'},
                {'geo_policy': 'replicas', 'geo_replicas': '3'},
                {'geo_policy': 'replicas', 'geo_zones': zone},
                {
                    'geo_policy': 'sites',
                    'geo_sites': rng.choice([*self._cloud]).site,
                },
                {'geo_policy': 'spread'},
            )
        )

    @action(8)
    def create(self, node, _, rng):
        """Create an image. One in five stays queued, as a snapshot does."""
        placement = self._placement(node, rng)
        name = f'image-{self.label}'
        image = Image(
            node.images.create(name=name, **placement),
            self.label,
            names={name},
            zone=placement.get('geo_zones'),
        )
        self._ledger.images[self.label] = image
        if rng.random() < 0.8:
            self.upload(node, image, rng)

    @action(2, needs_image=True)
    def upload(self, node, image, rng):
        data = rng.randbytes(rng.randrange(20_000, 400_000))
        node.images.upload(image.id, data)
        if self._require(
            image.data is None or image.is_uncertain,
            'an image accepts one upload',
            image,
        ):
            image.record_upload(node, data)

    @action(5, needs_image=True)
    def read(self, node, image, rng):
        """Download an image at up to three nodes, while other steps go on."""
        for reader in (node, *rng.choices([*self._cloud], k=2)):
            read = self._cloud.background(_download, reader, image)
            self.pending.append((read, image))

    @action(3, needs_image=True)
    def place(self, node, image, rng):
        names = ('geo_policy', 'geo_replicas', 'geo_sites', 'geo_zones')
        placement = dict.fromkeys(names) | self._placement(node, rng)
        # Even a request that fails can have reached the home site.
        if placement['geo_zones'] != image.zone:
            image.zone = None
        node.images.update(image.id, **placement)

    @action(3, needs_image=True)
    def rename(self, node, image, rng):
        name = f'image-{image.label}-{self.label}'
        replaced = names_at(node, image)
        node.images.update(image.id, name=name)
        image.names = image.names - replaced | {name}

    @action(4, needs_image=True)
    def delete(self, node, image, rng):
        was_active = node.images.show(image.id).status == 'active'
        node.images.delete(image.id)
        image.is_in_trash = was_active and not image.deleted_by
        image.deleted_by.append(node)
        self._excuse_early_purges()

    # -- operators: image data --------------------------------------------
    @action(4, needs_image=True)
    def evict(self, node, image, rng):
        """Ask all nodes at once to evict an image, and free the space."""

        def evict_at(node):
            self._succeeds(node, 'image', 'evict', image.id)
            self._succeeds(node, 'store', 'gc')

        for each in filter(_is_running, self._cloud):
            self.pending.append(
                (self._cloud.background(evict_at, each), image)
            )

    @action(1, needs_image=True)
    def prefetch(self, node, image, rng):
        site = rng.choice([*self._cloud]).site
        self._succeeds(node, 'prefetch', image.id, '--sites', site)

    @action(1, needs_image=True)
    def pause(self, node, image, rng):
        site = rng.choice(self._others(node)).site
        subject = rng.choice((('--image', image.id), ('--site', site)))
        if self._succeeds(node, 'transfer', 'pause', *subject):
            self._pauses.append((node, subject))

    @action(2, needs_image=True)
    def restore_from_trash(self, node, image, rng):
        result = self._succeeds(node, 'trash', 'restore', image.id)
        if result:
            self.record_restore(image, result.output['id'])

    def record_restore(self, image, id):
        """Expect a deleted image's data under a new ID."""
        if any(other.id == id for other in self._ledger):
            return  # Two sites have restored the image concurrently.
        restored = dataclasses.replace(
            image, id=id, label=self.label, names=set(), deleted_by=[]
        )
        restored.data_id = image.data_id
        restored.is_in_trash = image.is_in_trash = False
        restored.is_destroyed = not self._require(
            image.is_stored_at(self._cloud), 'a restore finds the data', image
        )
        self._ledger.images[self.label] = restored

    @action(1, needs_image=True)
    def purge(self, node, image, rng):
        if self._succeeds(node, 'trash', 'purge', image.id):
            for other in self._ledger:
                other.is_uncertain |= other.data_id == image.id != other.id
            image.is_in_trash = False

    @action(0.5)
    def adopt(self, node, _, rng):
        """Move an image of a file store into the geo store."""
        data = rng.randbytes(200_000)
        file = node.directory / f'{self.label}.raw'
        file.write_bytes(data)
        api, records = node.api, node.records
        values = {
            'status': 'active',
            'owner': 'demo',
            'size': len(data),
            'os_hash_algo': 'sha256',
            'os_hash_value': hashlib.sha256(data).hexdigest(),
            'locations': [
                {'url': f'file://{file}', 'metadata': {}, 'status': 'active'}
            ],
        }
        if node in self._full or records.replication.stale_reason:
            return
        id = api.db.image_create(node.images.context, values)['id']
        parts = records, Files(), GeoStore('geo', node.store, False)
        copier = ImageCopier(
            *parts, lambda: ('k1', uploads.KEY), api.db.placement
        )
        for outcome in (*copier.run([id]), *OldCopyDeleter(*parts).run([id])):
            self._require(not outcome.is_problem, 'adoption works', outcome)
        self._ledger.images[self.label] = Image(id, self.label)
        self._ledger.images[self.label].record_upload(node, data)

    # -- operators: backups -----------------------------------------------
    @action(2)
    def back_up(self, node, _, rng):
        directory = node.directory / 'backup'
        stored = [i for i in self._ledger if i.data and node.has(i.id)]
        result = node.attempt('backup', 'create', directory)
        if result.output:
            uncovered = result.output['not_covered']
            self._backups[node] = [
                image
                for image in stored
                if image.must_be_stored and image.id not in uncovered
            ]

    @action(1.5)
    def replace_disk(self, node, _, rng):
        """Lose a disk, and restore a backup or copy another site's records."""
        shares_metadata = _has_server(node)
        if not (shares_metadata or node in self._backups):
            self.heal(node, None, rng)
        survivors = [other for other in self._cloud if other is not node]
        if not shares_metadata:
            self._ledger.record_lost_metadata(node, survivors)
        node.lose_disk()
        self._cloud.sleep(_EVICTION_SECONDS)
        self._ledger.record_lost_data(survivors)
        if node in self._backups:
            words = ['--no-metadata'] if shares_metadata else []
            node.run('backup', 'restore', node.directory / 'backup', *words)
            for image in self._backups[node]:
                self._require(
                    image.deleted_by or image.is_stored_at([node]),
                    'a backup restores the images that it covers',
                    image,
                )
        elif not shares_metadata:
            source = min(
                self._others(node), key=lambda other: other.role is Role.EDGE
            )
            export = node.directory / f'unseen-{self.label}'
            self._cloud.wait_for(
                lambda: self._succeeds(
                    node,
                    'site',
                    'bootstrap',
                    '--from',
                    source.site,
                    '--export',
                    export,
                ),
                600,
            )
        node.restart()

    # -- operators: sites, nodes and keys ---------------------------------
    @action(1)
    def drain_and_cancel(self, node, _, rng):
        if self._succeeds(node, 'site', 'drain'):
            for image in self._ledger:
                self._require(
                    not image.must_be_stored
                    or image.is_stored_at(self._others(node)),
                    'a drained site can be switched off',
                    image,
                )
        self._succeeds(node, 'site', 'drain', '--cancel')

    @action(0.7)
    def leave(self, node, _, rng):
        if not self._may_go(node):
            return
        if self._succeeds(node, 'site', 'leave'):
            self._remove_site(node)
        else:
            self._succeeds(node, 'site', 'drain', '--cancel')

    @action(0.7)
    def retire(self, node, _, rng):
        core = self._may_go(node) and self._core(node, rng)
        if core and self._succeeds(core, 'site', 'retire', node.site):
            self._remove_site(node)

    @action(0.7)
    def lose_site(self, node, _, rng):
        """Destroy a site, and retire it by force."""
        core = self._may_go(node) and self._core(node, rng)
        if core and core.records.get('site', node.site):
            self._destroy_site(node)
            self._insist(core, 'site', 'retire', node.site, '--force')

    @action(0.7)
    def revert(self, node, _, rng):
        """Report an edge site as stolen, and revert all of its changes."""
        core = self._may_go(node) and self._core(node, rng)
        if not core or node.role is Role.CORE:
            return
        for image in self._ledger:
            record = node.records.get('image', image.id)
            image.is_uncertain |= bool(record) and any(
                name.startswith(f'{node.site}.') for name in record.seen
            )
            image.zone = None if image.is_uncertain else image.zone
        self._destroy_site(node)
        rows = self._insist(
            core, 'site', 'revert', node.site, '--since', '2000-01-01'
        )
        restored = {r['record'] for r in rows if r['outcome'] == 'restored'}
        for image in self._ledger:
            if f'image/{image.id}' in restored:
                self._require(
                    image.is_stored_at(self._cloud),
                    'a restore finds the data',
                    image,
                )

    def _insist(self, node, *words):
        """Run a command, after repairing all faults if that is necessary."""
        result = self._succeeds(node, *words)
        if not result:
            self.heal(node, None, None)
        return (
            result
            or self._cloud.wait_for(lambda: self._succeeds(node, *words), 600)
        ).output

    def _destroy_site(self, node):
        self._ledger.record_lost_metadata(node, self._others(node))
        self._remove_site(node)
        self._cloud.sleep(_EVICTION_SECONDS)
        self._ledger.record_lost_data(self._cloud)

    def _remove_site(self, node):
        for member in self._site(node):
            self._cloud.remove(member)
        self._ledger.removed.add(node.site)

    @action(0.5)
    def add_node(self, node, _, rng):
        if _has_server(node) and len(self._site(node)) < 3:
            new = self._cloud.add(f'{node.site}/n{self.label}', node.role)
            new.start()

    @action(0.5)
    def remove_node(self, node, _, rng):
        """Remove a node, unless it may have the only replica of an image."""
        first, *rest = self._site(node)
        # The option ``peers`` of all sites names the first node.
        if node not in rest or not _is_running(first):
            return
        node.stop()
        self._cloud.sleep(30)
        if self._succeeds(first, 'node', 'remove', node.name):
            self._cloud.remove(node)
            self._ledger.removed.add(node.name)
            self._cloud.sleep(5)  # The agent notices at its next heartbeat.
            listed = [row['node'] for row in first.run('node', 'list')]
            self._require(
                node.name not in listed, 'a removed node is gone', listed
            )

    @action(0.7)
    def renew_and_revoke_keys(self, node, _, rng):
        for member in self._site(node):
            member.renew_keys()
        self._cloud.sleep(40)  # The agents notice the new files.
        if core := self._core(node, rng):
            self._succeeds(core, 'keys', 'revoke', node.site)

    # -- faults -----------------------------------------------------------
    @action(2)
    def partition(self, node, _, rng):
        self._cloud.isolate(node, rng.choice([*self._cloud]))

    @action(1)
    def cut_link(self, node, _, rng):
        other = rng.choice(self._others(node))
        self._cloud.cut(node, other, both_ways=rng.random() < 0.5)

    @action(0.5)
    def flap(self, node, _, rng):
        before = set(self._cloud.cuts)
        for _ in range(rng.randrange(3, 10)):
            self._cloud.isolate(node)
            self._cloud.sleep(rng.uniform(0.05, 0.3))
            self._cloud.cuts &= before
            self._cloud.sleep(rng.uniform(0.05, 0.5))

    @action(1)
    def slow_links(self, node, _, rng):
        """Make downloads so slow that later faults interrupt them."""
        self._cloud.environment.network.bytes_per_second = _SLOW_LINK

    @action(2)
    def crash(self, node, _, rng):
        """Kill a node. Half of the time, its agent stays down."""
        node.kill()
        if rng.random() < 0.5:
            node.start()

    @action(1)
    def restart(self, node, _, rng):
        node.restart()

    @action(0.7)
    def suspend(self, node, _, rng):
        if node.agent:
            node.suspend()

    @action(1)
    def fill_disk(self, node, _, rng):
        self._full.add(node)
        self._excuse_early_purges()
        node.restart(geo_store_size_limit=1)

    def _excuse_early_purges(self):
        """A full node may purge what its site or a core site has deleted."""
        sites = {node.site for node in self._full}
        for image in self._ledger:
            if sites and any(
                node.role is Role.CORE or node.site in sites
                for node in image.deleted_by
            ):
                image.is_in_trash = False

    @action(1)
    def jump_clock(self, node, _, rng):
        jumps = (20, -20, 3600, -3600, 31 * _DAY, -400 * _DAY)
        node.clock_error = rng.choice(jumps)

    @action(5)
    def heal(self, node, _, rng):
        """Repair all links, clocks and disks, and resume all work."""
        self._cloud.heal()
        self._cloud.environment.network.bytes_per_second = _FAST_LINK
        for node in self._cloud:
            node.clock_error = 0
            node.resume()
        for node in self._cloud:
            if node.agent is None or node in self._full:
                node.restart(geo_store_size_limit=None)
        self._full.clear()
        # An operator does not think of the pauses of deleted subjects.
        gone = self._ledger.removed | {
            i.id for i in self._ledger if i.deleted_by
        }
        for node, subject in self._pauses:
            if node in self._cloud and subject[1] not in gone:
                node.attempt('transfer', 'resume', *subject)
        self._pauses.clear()


def _download(node, image):
    # The request never ends if the node is killed.
    with contextlib.suppress(RequestFailed, TimeoutError):
        return node.images.download(image.id)


def _has_server(node):
    """Return True if a node's metadata is on a server that others share."""
    return node.name != node_name(node.site)


def _is_running(node):
    return node.agent is not None and not node.is_suspended


def names_at(node, image):
    """Return an image's name at a node, and the names in conflict with it."""
    record = node.records.get('image', image.id)
    return (
        {v.data for v in record.fields.get('name', {}).values()}
        if record
        else set()
    )
