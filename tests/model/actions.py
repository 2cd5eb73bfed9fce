# SPDX-License-Identifier: Apache-2.0
"""The steps of a history: user requests, operator commands and faults.

Each action receives a node, an image or None, and the step's ``Choices``. It
does nothing if it does not apply, so that any subset of a history is a
history. The cloud may refuse any request or command. If it reports success,
the action checks the effect, or records in the ledger what must hold from then
on.
"""

import contextlib
import dataclasses
import datetime
import hashlib
import itertools
import time

from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.records.uploads import completed_at
from glance_geo.core.roles import Role
from glance_geo.core.topology import node_name
from glance_geo.operations.adoption.cleanup import OldCopyDeleter
from glance_geo.operations.adoption.copier import ImageCopier
from glance_geo.operations.adoption.verification import GeoStore
from tests.model import disks, merging
from tests.model.disks import refuses_to_start, unmounted
from tests.model.health import DETECTION_SECONDS, HealthCheck
from tests.model.ledger import (
    PLACEMENT,
    TRASH_SECONDS,
    Image,
    Write,
    is_deactivated,
    retired_at,
    shown_at,
    values_at,
)
from tests.model.thief import Thief
from tests.support.cloud.images import RequestFailed
from tests.support.records.damage import damage
from tests.support.sites.migrations import Files

_DAY = 86_400
_LONG_JUMPS = (31 * _DAY, -400 * _DAY)
# Backups and the undo log expire after 30 days, which the ledger ignores.
_MAX_SKIPPED_SECONDS = 20 * _DAY
_MIN_SITES = 2
# The distance between the labels of the images that one step creates.
_EXTRA_LABELS = 1000
# The time after which an operator interrupts a command that waits.
_COMMAND_SECONDS = 120
# An eviction that has its lease goes ahead, even if the lease's node is lost.
_EVICTION_SECONDS = 15
# Bytes per second of a working link.
_FAST_LINK = 12e6
# Bytes per second at which a download takes many seconds.
_SLOW_LINK = 20e3
# Bytes of an image, from one chunk to several.
_SIZES = (200_000, 20_000, 100_000, 300_000, 300_000, 400_000)

WEIGHTS = {}
"""The relative frequency of each action, by name."""


FAULTS = set()
"""The actions that can happen to a stolen node too."""
SETTLE_SECONDS = 1500
"""Longer than the longest backoff, which is 15 minutes plus jitter."""


def action(weight, needs_image=False, needs_trust=False, is_fault=False):
    """Register a method of ``Actions`` as a possible step.

    :param needs_trust: the manual says to revert a stolen site first
    """

    def register(method):
        def run(self, node, image, rng):
            if needs_trust and self._ledger.has_thief:
                return
            if image or not needs_image:
                with self._refusals():
                    method(self, node, image, rng)

        WEIGHTS[method.__name__] = weight
        if is_fault:
            FAULTS.add(method.__name__)
        return run

    return register


class Actions:
    """Applies steps to a cloud, and keeps the ledger up to date.

    :ivar label: the label of an image that the current step creates
    :ivar pending: the future of each concurrent request, which yields image
        data or None, the image, and the slice of its data
    :ivar edits: the acknowledged edits that the merge rules apply to
    """

    def __init__(self, cloud, ledger):
        self.label = 0
        self.pending = []
        self.edits = merging.Edits(ledger)
        self._cloud, self._ledger = cloud, ledger
        self._require = ledger.require
        self._backups = {}
        self._resumed = set()
        self._retained = {}
        self._thief = None

    @contextlib.contextmanager
    def _refusals(self):
        """Let the cloud refuse a request, unless it reports a bug."""
        try:
            yield
        except RequestFailed as error:
            self._require(
                error.status != 500, 'P9: errors are explained', error
            )

    def _site(self, node):
        return [other for other in self._cloud if other.site == node.site]

    def _others(self, node):
        return [n for n in self._ledger.honest if n.site != node.site]

    def _core(self, node, rng):
        """Return a running node of another core site, or None."""
        cores = [n for n in self._others(node) if n.role is Role.CORE]
        return rng.pick_node('core', [n for n in cores if _is_running(n)])

    def _may_go(self, node):
        """Return True if enough sites remain without the site of a node."""
        others = self._others(node)
        return len({other.site for other in others}) >= _MIN_SITES and any(
            other.role is Role.CORE for other in others
        )

    def _succeeds(self, node, *words):
        """Run a command, and return its result if it reports success."""
        result = node.attempt(*words, timeout=_COMMAND_SECONDS)
        self._require(
            f'cannot change site {node.site} at' not in result.messages,
            "a command makes only valid changes to its site's record",
            result,
        )
        return None if result.status else result

    # -- users ------------------------------------------------------------
    def _placement(self, node, rng):
        zone = self._ledger.zones[node.site]
        site = rng.pick_node('site', [*self._cloud]).site
        placements = {
            'on demand': {},
            'local': {'geo_policy': 'local'},
            'everywhere': {'geo_policy': 'everywhere'},
            'whole zone': {'geo_policy': 'everywhere', 'geo_zones': zone},
            'replicas': {'geo_policy': 'replicas'},
            'three replicas': {'geo_policy': 'replicas', 'geo_replicas': '3'},
            'replicas in zone': {'geo_policy': 'replicas', 'geo_zones': zone},
            'one site': {'geo_policy': 'sites', 'geo_sites': site},
            'spread': {'geo_policy': 'spread'},
        }
        return placements[rng.pick('placement', ('on demand', *placements))]

    def _create(self, node, owner='demo', **values):
        name = f'image-{self.label}'
        try:
            id = node.images.of(owner, True).create(name=name, **values)
        except RequestFailed as error:
            self._require(
                error.status != 503
                or node.records.replication.stale_reason
                or node.site in retired_at(node),
                'P3: a site creates images on its own',
                (node, error),
            )
            raise
        image = Image(id, self.label, node.site, owner)
        image.zone = values.get('geo_zones')
        image.writes.append(Write('name', name, node))
        return self._ledger.add(node, image)

    @contextlib.contextmanager
    def _changing(self, node, image):
        """Enclose a request that only owners may make to a protected image."""
        was_protected = shown_at(node, image).get('protected')
        yield
        self._require(
            image.has_owner_rights(node)
            or image.is_uncertain
            or not was_protected,
            'rule 2: only its origin and core sites change a protected image',
            (node, image),
        )

    def _update(self, node, image, **values):
        node.images.show(image.id)  # A site waits for an image that it lacks.
        shown = shown_at(node, image)
        changes = {k: v for k, v in values.items() if v != shown.get(k)}
        if not changes:
            return
        # Even a request that fails can have reached the home site.
        image.requested.update(values.items())
        # Names are unique, so the ledger can tell which ones are concurrent.
        replaced = values_at(node, image, 'name')
        image.writes = [
            write
            for write in image.writes
            if write.attribute not in values
            or write.attribute == 'name'
            and not (write.value in replaced or self._ledger.stolen)
        ]
        with self._changing(node, image):
            node.images.update(image.id, **values)
        # A concurrent change wins against a removal, without a conflict.
        image.writes += [
            Write(name, value, node)
            for name, value in changes.items()
            if value is not None
        ]

    @action(8)
    def create(self, node, _, rng):
        """Create an image. One in five stays queued, as a snapshot does."""
        placement = self._placement(node, rng)
        is_protected = rng.one_in('protected', 4)
        owner = merging.GUEST if rng.one_in('by_guest', 5) else 'demo'
        image = self._create(node, owner, protected=is_protected, **placement)
        if not rng.one_in('queued', 5):
            self.upload(node, image, rng)

    def _new_data(self, node, rng):
        """Return random data, or an update of an image that a node stores."""
        data = rng.randbytes(rng.pick('size', _SIZES))
        bases = [each.data for each in self._ledger if each.chunks_at([node])]
        if bases and rng.pick('is_update', (False, True, True)):
            return _updated(rng.choice(bases), 150_000, rng)
        return data

    @action(2, needs_image=True)
    def upload(self, node, image, rng):
        self._upload(node, image, self._new_data(node, rng))

    def _upload(self, node, image, data):
        self._ledger.record_demand(node, len(data))
        with self._changing(node, image):
            node.images.of(image.owner, True).upload(image.id, data)
        if image.data is None or image.is_uncertain:
            image.record_upload(node, data)
        elif self._require(
            self._resumed, 'an image accepts one upload', image
        ):
            second = Image(image.id, -self.label, image.origin)
            second.record_upload(node, data)
            second.may_take_id = not any(
                shown_at(other, image).get('hash') in image.hashes
                and _uploaded_at(other, image) < _uploaded_at(node, image)
                for other in self._cloud
                if other.role is Role.CORE
            )
            self._ledger.second_uploads.append(second)

    @action(5, needs_image=True)
    def read(self, node, image, rng):
        """Download an image at up to three nodes, while other steps go on."""
        part = slice(0, None)
        if image.data and rng.one_in('range', 3):
            part = slice(*sorted(rng.sample(range(len(image.data) + 1), 2)))
        for reader in (node, *rng.choices(self._ledger.honest, k=2)):
            self._start_read(reader, image, part)

    def _start_read(self, node, image, part=slice(0, None)):
        read = self._cloud.background(self._download, node, image, part)
        self.pending.append((read, image, part))

    def _download(self, node, image, part):
        was_local = image.data and image.is_stored_at([node])
        length = part.stop and part.stop - part.start
        # The request never ends if the node is killed.
        with contextlib.suppress(TimeoutError):
            try:
                return node.images.download(image.id, part.start, length)
            except RequestFailed as error:
                self._require(
                    error.status != 503
                    or not (was_local and image.is_stored_at([node]))
                    or len(self._ledger.uploads_to(image)) > 1
                    or image.is_uncertain,
                    'P3: a node serves the images that it stores',
                    (node, image, error),
                )

    @action(1)
    def read_through_core(self, node, _, rng):
        """Read a new image at a site that cannot reach its only replica."""
        edges = [n for n in self._others(node) if n.role is Role.EDGE]
        if reader := rng.pick_node('reader', edges or self._others(node)):
            self._cloud.cut(node, reader)
            self.upload(node, image := self._create(node), rng)
            self._cloud.sleep(2)
            self._start_read(reader, image)
            self._cloud.sleep(20)

    @action(1.5)
    def distribute_update(self, node, _, rng):
        """Prefetch an image, and then a version that changes every chunk."""
        site = rng.pick_node('site', self._others(node)).site
        # Only an image of at least 1 MiB is sent as a delta.
        is_large = rng.one_in('is_large', 3)
        data = rng.randbytes(1_100_000 if is_large else 100_000)
        for _ in range(2):
            data = _updated(data, 5_000, rng)
            self._upload(node, image := self._create(node), data)
            self._cloud.sleep(5)
            self._succeeds(node, 'prefetch', image.id, '--sites', site)
            self._cloud.sleep(5)
            self.label += _EXTRA_LABELS

    @action(2, needs_image=True)
    def act_as_guest(self, node, image, rng):
        merging.check_access(self._ledger, node, image)

    @action(3, needs_image=True)
    def place(self, node, image, rng):
        placement = dict.fromkeys(PLACEMENT) | self._placement(node, rng)
        if placement['geo_zones'] != image.zone:
            # A restored image shares its data with the deleted one.
            for other in self._ledger:
                if other.data_id == image.data_id:
                    other.zone = None
        self._update(node, image, **placement)

    @action(3, needs_image=True)
    def rename(self, node, image, rng):
        self._update(node, image, name=f'image-{image.label}-{self.label}')

    @action(2, needs_image=True)
    def protect(self, node, image, rng):
        """Protect an image, or remove its protection."""
        is_protected = shown_at(node, image).get('protected')
        self._update(node, image, protected=not is_protected)

    @action(5, needs_image=True)
    def delete(self, node, image, rng):
        status = node.images.show(image.id).status
        node.images.delete(image.id)
        if not image.deleted_by:
            image.is_in_trash = status in ('active', 'deactivated')
            image.deleted_at = self._cloud.environment.clock.skipped
        image.deleted_by.append(node)
        self._ledger.excuse_early_purges()

    @action(4, needs_image=True)
    def edit(self, node, image, rng):
        """Change an attribute, a property, a tag, a member or the status."""
        field = rng.pick('field', list(merging.FIELDS))
        value = rng.pick('value', merging.FIELDS[field])
        self.edits.edit(node, image, field, value)

    @action(3, needs_image=True)
    def edit_concurrently(self, node, image, rng):
        """Change every field twice at each of two disconnected sites."""
        other = rng.pick_node('other', self._others(node))
        with self._disconnected(node):
            for field, values in merging.FIELDS.items():
                plans = list(itertools.product(values, repeat=4))
                for editor, value in zip(
                    (node, node, other, other),
                    rng.pick(field, plans),
                    strict=True,
                ):
                    self.edits.edit(editor, image, field, value)

    @action(2)
    def toggle_namespace(self, node, _, rng):
        """Create or delete a namespace at two disconnected sites."""
        other = rng.pick_node('other', self._others(node))
        count = rng.pick('count', (1, 2, 3))
        with self._disconnected(node):
            for number, editor in enumerate((other, *count * [node])):
                merging.toggle_namespace(
                    self._ledger, editor, f'{self.label}.{number}'
                )

    @contextlib.contextmanager
    def _disconnected(self, node):
        before = set(self._cloud.cuts)
        self._cloud.isolate(node)
        try:
            yield
        finally:
            self._cloud.cuts &= before

    # -- operators: image data --------------------------------------------
    @action(4, needs_image=True)
    def evict(self, node, image, rng):
        """Ask all nodes at once to evict an image, and free the space."""

        def evict_at(node):
            self._succeeds(node, 'image', 'evict', image.id)
            self._succeeds(node, 'store', 'gc')

        for each in filter(_is_running, self._ledger.honest):
            self.pending.append(
                (self._cloud.background(evict_at, each), image, None)
            )

    @action(2, needs_trust=True)
    def evict_while_disconnected(self, node, _, rng):
        with self._disconnected(node):
            self._cloud.sleep(_EVICTION_SECONDS)
            for image in self._ledger:
                if image.must_be_stored and image.is_stored_at([node]):
                    self._succeeds(node, 'image', 'evict', image.id)
                    self._require(
                        image.is_stored_at(self._site(node)),
                        'P8: a disconnected site keeps its data',
                        (node, image),
                    )

    @action(1, needs_image=True)
    def prefetch(self, node, image, rng):
        site = rng.pick_node('site', [*self._cloud]).site
        self._succeeds(node, 'prefetch', image.id, '--sites', site)

    @action(1, needs_image=True)
    def pause(self, node, image, rng):
        site = rng.pick_node('site', self._others(node)).site
        kind = rng.pick('subject', ('image', 'site'))
        name = image.id if kind == 'image' else site
        self._succeeds(node, 'transfer', 'pause', f'--{kind}', name)

    @action(2, needs_image=True)
    def restore_from_trash(self, node, image, rng):
        result = self._succeeds(node, 'trash', 'restore', image.id)
        if result:
            self.record_restore(node, image, result.output['id'])

    def record_restore(self, node, image, id):
        """Expect a deleted image's data under a new ID."""
        if any(other.id == id for other in self._ledger):
            return  # Two sites have restored the image concurrently.
        restored = dataclasses.replace(
            image, id=id, label=self.label, origin=node.site, writes=[]
        )
        restored.data_id, restored.deleted_by = image.data_id, []
        self._end_trash_period(image)
        restored.is_in_trash = False
        shown, _ = merging.read(node, id)
        self._require(
            shown['visibility'] == 'private'
            and (shown['deactivated'] or not is_deactivated(node, image)),
            'P7: a restore never widens access',
            (image, shown),
        )
        restored.is_destroyed = not self._require(
            image.is_stored_at(self._ledger.honest)
            or self._ledger.has_thief
            or image.is_uncertain,
            'rule 1: a restore finds the data',
            image,
        ) or not image.is_stored_at(self._ledger.honest)
        self._ledger.add(node, restored)

    def _end_trash_period(self, image):
        image.is_in_trash = False
        # The ledger does not know of a thief's deletions.
        image.is_uncertain |= not image.deleted_by

    @action(1, needs_image=True)
    def purge(self, node, image, rng):
        if self._succeeds(node, 'trash', 'purge', image.id):
            for other in self._ledger:
                other.is_uncertain |= other.data_id == image.id != other.id
            self._end_trash_period(image)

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
        if node in self._ledger.limited or records.replication.stale_reason:
            return
        id = api.db.image_create(node.images.context, values)['id']
        parts = records, Files(), GeoStore('geo', node.store, False)
        copier = ImageCopier(
            *parts, lambda: ('k1', uploads.KEY), api.db.placement
        )
        for outcome in (*copier.run([id]), *OldCopyDeleter(*parts).run([id])):
            self._require(not outcome.is_problem, 'adoption works', outcome)
        image = self._ledger.add(node, Image(id, self.label, node.site))
        image.record_upload(node, data)

    # -- operators: backups -----------------------------------------------
    @action(2)
    def back_up(self, node, _, rng):
        directory = node.directory / 'backup'
        # A disconnected site can have a second upload instead of the first.
        stored = {
            image: upload
            for image in self._ledger
            if image.data and node.has(image.id)
            for upload in self._ledger.uploads_to(image)
            if shown_at(node, image).get('hash') in upload.hashes
        }
        result = node.attempt('backup', 'create', directory)
        if not result.output:
            return
        self._backups[node] = [
            (image, upload)
            for image, upload in stored.items()
            if image.must_be_stored
            and not (image.deleted_by or self._ledger.has_thief)
            and image.id not in result.output['not_covered']
        ]
        # The retention period is much longer than a history.
        rows = node.run('backup', 'list', directory)
        kept = {row['id'] for row in rows if row['has_data']}
        listed = {row['id'] for row in rows if not row['deleted']}
        for id in self._retained.get(node, set()) - listed:
            self._require(
                id in kept, 'rule 3: a backup keeps deleted images', (node, id)
            )
        self._retained[node] = kept

    @action(1, needs_image=True)
    def back_up_with_wrong_clock(self, node, image, rng):
        """Back up, delete an image, and back up during and after a jump."""
        self.back_up(node, image, rng)
        self.delete(node, image, rng)
        before = node.clock_error
        errors = [before] if rng.one_in('back_up_before_jump', 2) else []
        errors += rng.pick('jumps', (_LONG_JUMPS, _LONG_JUMPS[::-1]))
        for error in errors:
            node.clock_error = error
            self.back_up(node, image, rng)
        node.clock_error = before
        self.back_up(node, image, rng)

    @action(1.5, needs_trust=True)
    def replace_disk(self, node, _, rng):
        """Lose a disk, and restore a backup or copy another site's records."""
        self._replace_disk(node, rng)

    @action(1, needs_trust=True)
    def upload_twice(self, node, _, rng):
        """Restore a site's backup of a queued image that is now active, resume
        the site while it is disconnected, and upload other data.
        """
        if _has_server(node):
            return
        image = self._create(node)
        self._cloud.sleep(2)
        self.back_up(node, image, rng)
        awake = [n for n in self._cloud if not n.is_suspended]
        first = rng.pick_node('first', awake)
        self.upload(first, image, rng)
        self.read(first, image, rng)
        self._cloud.sleep(rng.pick('delay', (5, 5, 0.01)))
        if node in self._backups:
            self._cloud.isolate(node)
            self._replace_disk(node, rng)
            node.run('site', 'resume')
            self._resumed.add(node)
            self.upload(node, image, rng)

    def _await_recovery(self, nodes):
        """Repair all faults, and wait until some nodes accept writes."""
        self.heal(None, None, None)
        self._cloud.wait_for(
            lambda: not any(n.records.replication.stale_reason for n in nodes),
            SETTLE_SECONDS,
        )

    def _replace_disk(self, node, rng):
        shares_metadata = _has_server(node)
        if not (shares_metadata or node in self._backups):
            # A site that is catching up cannot be copied.
            self._await_recovery(self._others(node))
        survivors = [other for other in self._cloud if other is not node]
        if not shares_metadata:
            self._ledger.record_lost_metadata(node, survivors)
            self._ledger.restored.add(node)
        node.lose_disk()
        self._lift_limit(node)
        self._cloud.sleep(_EVICTION_SECONDS)
        self._ledger.record_lost_data(survivors)
        if node in self._backups:
            words = ['--no-metadata'] if shares_metadata else []
            node.run('backup', 'restore', node.directory / 'backup', *words)
            for image, upload in self._backups[node]:
                self._require(
                    image.deleted_by or upload.is_stored_at([node]),
                    'a backup restores the images that it covers',
                    image,
                )
        elif shares_metadata:
            node.run('store', 'accept')
        else:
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
    @action(1.5, needs_trust=True)
    def drain_and_cancel(self, node, _, rng):
        zones = {
            image: shown_at(node, image).get('geo_zones')
            for image in self._ledger
            if image.data and image.is_stored_at([node])
        }
        if self._succeeds(node, 'site', 'drain'):
            for image in self._ledger:
                self._check_drained(node, image, zones.get(image))
        self._succeeds(node, 'site', 'drain', '--cancel')

    def _check_drained(self, node, image, zone):
        """:param zone: the image's zone, if the site had a replica of it"""
        if not image.must_be_stored:
            return
        others = self._others(node)
        self._require(
            image.is_stored_at(others),
            'rule 1: a drain moves the trash too'
            if image.deleted_by
            else 'a drained site can be switched off',
            image,
        )
        inside = [n for n in others if self._ledger.zones[n.site] == zone]
        self._require(
            image.deleted_by
            or zone != self._ledger.zones[node.site]
            or zone != shown_at(node, image)['geo_zones']
            or image.is_stored_at(inside),
            'rule 2: a drain leaves a replica inside the zones',
            image,
        )

    @action(0.7, needs_trust=True)
    def leave(self, node, _, rng):
        if not self._may_go(node):
            return
        if self._succeeds(node, 'site', 'leave'):
            self._remove_site(node)
        else:
            self._succeeds(node, 'site', 'drain', '--cancel')

    @action(1, needs_trust=True)
    def heal_and_leave(self, node, _, rng):
        if not self._may_go(node):
            return
        self.heal_and_enlarge()
        self._cloud.sleep(10)
        if not all(self._may_move(node, image) for image in self._ledger):
            return
        result = node.attempt('site', 'leave', timeout=SETTLE_SECONDS)
        if self._require(
            not result.status,
            'rule 2: a site can leave a healthy cloud',
            result.status and (node, result.messages, node.status().drain),
        ):
            again = node.attempt('site', 'leave', timeout=_COMMAND_SECONDS)
            self._require(
                not again.status, '"site leave" is safe to run again', again
            )
            self._remove_site(node)
        else:
            self._succeeds(node, 'site', 'drain', '--cancel')

    def _may_move(self, node, image):
        """Return True if an image is no reason for a site to stay."""
        if image.is_destroyed and not image.deleted_by:
            return False  # The operator must restore or delete it first.
        if not image.data or not image.chunks_at(self._site(node)):
            return True
        # An edge site is not trusted with an image that it has deleted.
        excluded = {n.site for n in image.deleted_by if n.role is Role.EDGE}
        sites = {n.site for n in self._others(node)} - excluded
        zones = {None, *(self._ledger.zones[site] for site in sites)}
        return image.is_intact and not any(
            (name == 'geo_zones' and value not in zones)
            or (name == 'geo_policy' and value in ('local', 'sites'))
            for name, value in image.requested
        )

    @action(0.7, needs_trust=True)
    def retire(self, node, _, rng):
        core = self._may_go(node) and self._core(node, rng)
        if core and self._succeeds(core, 'site', 'retire', node.site):
            self._check_removed(self._site(node))
            self._remove_site(node)

    def _check_removed(self, removed):
        """Check that no image is left only on nodes that are down."""
        up = [n for n in self._cloud if _is_running(n) and n not in removed]
        for image in self._ledger:
            self._require(
                self._ledger.has_thief
                or not (image.must_be_stored and image.is_stored_at(removed))
                or image.is_stored_at(up),
                'P8: a removal relies only on reachable nodes',
                image,
            )

    @action(0.7, needs_trust=True)
    def lose_site(self, node, _, rng):
        """Destroy a site, and retire it by force."""
        core = self._may_go(node) and self._core(node, rng)
        if core and core.records.get('site', node.site):
            self._destroy_site(node)
            self._insist(core, 'site', 'retire', node.site, '--force')

    @action(1, needs_image=True, needs_trust=True)
    def lose_site_behind_edge(self, node, image, rng):
        """Lose a core site whose last writes have reached only an edge."""
        edges = [n for n in self._others(node) if n.role is Role.EDGE]
        edges = [n for n in edges if _is_running(n)]
        if node.role is Role.EDGE or not edges or not self._may_go(node):
            return
        edge = rng.pick_node('edge', edges)
        self._cloud.isolate(node, edge)
        self.rename(node, image, rng)
        label = rng.pick('deleted', list(self._ledger.images))
        self.delete(node, self._ledger.images.get(label), rng)
        self._cloud.sleep(5)
        self.lose_site(node, image, rng)
        self._update(edge, image, kernel_id=f'kernel-{self.label}')

    def repeat_lost_retirements(self):
        """Retire again the removed sites that ``check`` reports as down."""
        core = next(n for n in self._cloud if n.role is Role.CORE)
        lost = self._ledger.lost_retirements & self._ledger.removed
        for site in sorted(lost - retired_at(core)):
            self._insist(core, 'site', 'retire', site, '--force')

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
            self._check_removed([node])
            self._cloud.remove(node)
            self._ledger.removed.add(node.name)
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

    # -- a stolen edge site -----------------------------------------------
    @action(2, needs_trust=True)
    def steal(self, node, _, rng):
        """Hand an edge site over to a thief, preferably the step's site."""
        edges = [n for n in (node, *self._cloud) if n.role is Role.EDGE]
        if edges and self._may_go(edges[0]):
            self._ledger.record_theft(edges[0].site)
            self._thief = Thief(self._cloud, self._ledger, edges[0].site)
            self._cloud.sleep(_EVICTION_SECONDS)
            self._ledger.record_lost_data(self._ledger.honest)

    @action(8, needs_image=True)
    def misuse_api(self, node, image, rng):
        if self._thief:
            self._thief.misuse_api(image, rng)

    @action(8, needs_image=True)
    def send_messages(self, node, image, rng):
        if self._thief:
            self._thief.send_messages(image, rng)

    @action(4, needs_image=True)
    def report_false_replicas(self, node, image, rng):
        """Lie about a replica, and have the honest sites evict theirs."""
        if self._thief:
            self._thief.report_false_replicas(image, rng)
            self._cloud.sleep(2)
            self.evict(node, image, rng)

    @action(10, needs_image=True)
    def forge_records(self, node, image, rng):
        if self._thief:
            self._thief.forge_records(image, rng)

    @action(4)
    def revert(self, node, _, rng):
        """Retire the stolen site, and revert all of its changes."""
        if not self._thief:
            return
        stolen = self._thief.nodes[0]
        if not self._core(stolen, rng):
            self.heal(node, None, rng)
        core = self._core(stolen, rng)
        self._thief = None
        self._remove_site(stolen)
        words = 'site', 'revert', stolen.site, '--since', '2000-01-01'
        problem = self._revert_problem(core.attempt(*words))
        if problem:
            self.heal(node, None, rng)
            self._cloud.sleep(60)
            problem = self._revert_problem(core.attempt(*words))
        self._require(not problem, 'P10: a revert succeeds', problem)

    @action(1.5, needs_trust=True)
    def revert_mistake(self, node, _, rng):
        """Revert one request at an honest edge site, and keep the site."""
        edges = [n for n in self._cloud if n.role is Role.EDGE]
        edge = rng.pick_node('edge', edges)
        self._await_recovery(self._cloud)
        if not edge:
            return
        core = self._core(edge, rng)
        image = self._create(core)
        mistake = rng.pick('mistake', ('upload', 'rename', 'delete'))
        if mistake != 'upload':
            self.upload(core, image, rng)
        self._sync()
        before, since = shown_at(core, image), time.time()
        if mistake == 'upload':
            self._ledger.record_demand(edge, 20_000)
            edge.images.upload(image.id, rng.randbytes(20_000))
        elif mistake == 'rename':
            edge.images.update(image.id, name='mistake')
        else:
            edge.images.delete(image.id)
        self._sync()
        since = datetime.datetime.fromtimestamp(since, datetime.UTC)
        words = 'site', 'revert', edge.site, '--keep-site', '--since', since
        result = core.attempt(*words)
        self._sync()
        if not self._require(
            all(shown_at(each, image) == before for each in self._cloud)
            and not result.status,
            'P10: all sites accept a revert',
            (image, result.messages),
        ):
            image.is_uncertain = True

    def _sync(self):
        self._cloud.sleep(5)
        self._cloud.sync(seconds=SETTLE_SECONDS)

    def _revert_problem(self, result):
        """Return an error of ``site revert`` that no fault explains."""
        if result.output is None:
            return result.messages
        outcomes = {row['record']: row['outcome'] for row in result.output}
        problem = None
        for image in self._ledger:
            outcome = outcomes.get(f'image/{image.id}')
            self._require(
                outcome != 'restored'
                or image.is_uncertain
                or image.is_stored_at(self._cloud),
                'rule 1: a restore finds the data',
                image,
            )
            if outcome == 'failed':
                if image.is_intact and not image.deleted_by:
                    problem = result.messages
                image.is_uncertain |= image.is_destroyed
        return problem

    # -- faults -----------------------------------------------------------
    @action(2, is_fault=True)
    def partition(self, node, _, rng):
        companion = rng.pick_node('companion', [node, *self._cloud])
        self._cloud.isolate(node, companion)

    @action(1, is_fault=True)
    def cut_link(self, node, _, rng):
        other = rng.pick_node('other', self._others(node))
        self._cloud.cut(node, other, both_ways=not rng.one_in('one_way', 2))

    @action(0.5, is_fault=True)
    def flap(self, node, _, rng):
        for _ in range(rng.randrange(3, 10)):
            with self._disconnected(node):
                self._cloud.sleep(rng.uniform(0.05, 0.3))
            self._cloud.sleep(rng.uniform(0.05, 0.5))

    @action(1, is_fault=True)
    def slow_links(self, node, _, rng):
        """Make downloads so slow that later faults interrupt them."""
        self._cloud.environment.network.bytes_per_second = _SLOW_LINK

    @action(2, is_fault=True)
    def crash(self, node, _, rng):
        """Kill a node. Half of the time, its agent stays down."""
        node.kill()
        if rng.one_in('restarts', 2):
            node.start()

    @action(1, is_fault=True)
    def restart(self, node, _, rng):
        node.restart()

    @action(0.7, is_fault=True)
    def suspend(self, node, _, rng):
        if node.agent:
            node.suspend()

    @action(0.5)
    def unmount_disk(self, node, image, rng):
        """Unmount a running node's chunk disk, read, and mount it again."""
        if _is_running(node):
            with unmounted(node.data / 'chunks'):
                HealthCheck(self._cloud, self._ledger).check_writes(node)
                if image:
                    with contextlib.suppress(RequestFailed):
                        node.images.download(image.id)
            HealthCheck(self._cloud, self._ledger).check_writes()

    @action(1)
    def boot_without_disk(self, node, _, rng):
        """Start a node before its data disk is mounted, and again after."""
        node.kill()
        with unmounted(node.data / rng.pick('directory', ('chunks', ''))):
            if not refuses_to_start(node):
                self._cloud.sleep(20)
                with contextlib.suppress(RequestFailed):
                    node.images.create(b'lost')
                    self._require(
                        False, 'rule 11: a node needs its disk', node
                    )
                node.kill()
        node.restart()

    @action(2, is_fault=True)
    def fill_disk(self, node, _, rng):
        """Limit a store to 1 MiB, and read all images at its node."""
        if node not in self._ledger.limited:
            node.restart(geo_store_size_limit=1)
            self._ledger.limited.add(node)
        for image in self._ledger if node in self._ledger.honest else ():
            self._start_read(node, image)
            self._cloud.sleep(0.5)

    @action(1.5, needs_image=True, needs_trust=True)
    def overfill(self, node, image, rng):
        """Fill the store that received an image with trash, and upload."""
        uploaders = (n for n in self._cloud if n.site == image.uploader)
        node = next(filter(_is_running, uploaders), node)
        self.fill_disk(node, image, rng)
        self._upload(
            node, large := self._create(node), rng.randbytes(1_100_000)
        )
        self.delete(node, large, rng)
        self.label += _EXTRA_LABELS
        self.create(node, None, rng)

    def _lift_limit(self, node):
        node.configure(geo_store_size_limit=None)
        self._ledger.limited.discard(node)
        self._ledger.crowded.discard(node)

    @action(2, needs_image=True, needs_trust=True)
    def corrupt_chunk(self, node, image, rng):
        """Damage a stopped node's replica, use it, and check the store."""
        holders = [
            each
            for each in self._cloud
            if image.data and image.is_stored_at([each])
        ]
        if not holders:
            return
        # Other nodes can evict their replicas, and so rely on the uploader's.
        holders.sort(key=lambda each: each.site != image.uploader)
        node = rng.pick_node('holder', [holders[0], *holders])
        node.kill()
        self._cloud.sleep(_EVICTION_SECONDS)
        part = image.data[rng.randrange(len(image.data) - 100) :]
        for pack in node.store.pack_files():
            pack.write_bytes(disks.overwrite(pack.read_bytes(), part, node))
        for each in (*self._ledger, *self._ledger.second_uploads):
            each.suspects = each.chunks
        self._ledger.record_lost_data(self._cloud)
        node.start()
        getattr(self, rng.pick('use', ('read', 'evict')))(node, image, rng)
        self._cloud.sleep(_EVICTION_SECONDS)
        node.attempt('store', 'check', '--read-data', '100%')

    @action(2, needs_image=True)
    def corrupt_blocks(self, node, image, rng):
        """Read an image while half of the blocks arrive damaged."""

        def corrupt(body):
            if len(body) < 1000 or rng.random() < 0.5:
                return body
            return disks.overwrite(body, body[len(body) // 2 :], 'a link')

        for each in self._cloud:
            each.tamper['/v1/block'] = corrupt
        for reader in self._ledger.honest:
            self._start_read(reader, image)
        self._cloud.sleep(5)
        for each in self._cloud:
            each.tamper.pop('/v1/block')

    @action(1, needs_image=True, needs_trust=True)
    def corrupt_record(self, node, image, rng):
        """Damage a record that all sites have, and repair it by an audit."""
        self._await_recovery(self._cloud)
        self._sync()
        if not shown_at(node, image):
            return
        how = rng.pick('damage', ('cut short', 'one bit', 'zeros', 'no map'))
        damage(node.records, f'image/{image.id}', how)
        with self._refusals():
            node.images.show(image.id)
        if rng.one_in('collects_garbage', 2):
            node.attempt('store', 'gc')
        self._cloud.wait_for(
            lambda: _is_readable(node, image) or node.attempt('check').status,
            DETECTION_SECONDS,
        )
        self._cloud.wait_for(
            lambda: node.attempt('audit') and _is_readable(node, image)
        )

    @action(1.5, needs_image=True, needs_trust=True)
    def fail_over(self, node, image, rng):
        """Lose a host with a site's database, and promote a lagging copy."""
        nodes = [n for n in self._cloud if _has_server(n)]
        if len(nodes) < 2:
            return
        victim = rng.pick_node('victim', nodes)
        survivors = [each for each in nodes if each is not victim]
        # Nodes that keep running see the writes that the copy lacks.
        for each in survivors if rng.one_in('unnoticed', 2) else ():
            each.kill()
        with disks.lagging_standby(victim.records.backend):
            self.rename(victim, image, rng)
            self._cloud.sleep(rng.pick('lag', (2, 2, 0.01)))
            self._ledger.record_lost_metadata(victim, self._others(victim))
            self._ledger.restored.update(nodes)
            victim.kill()
        # Sites must also recover if the backend does not notice a failover.
        if not rng.one_in('keeps_generation', 2):
            survivors[0].records.backend.renew_generation()
        self._update(survivors[0], image, kernel_id=f'kernel-{self.label}')

    @action(3, needs_trust=True)
    def skip_time(self, node, _, rng):
        """Let hours or days pass."""
        seconds = 3600 * rng.pick('hours', (8, 50, 160, 170))
        if self._cloud.environment.clock.skipped < _MAX_SKIPPED_SECONDS:
            self.skip(seconds)

    def skip(self, seconds):
        """Let a long time pass at once, and run the periodic cleanup."""
        self._cloud.skip(seconds)
        clock = self._cloud.environment.clock
        for image in self._ledger:
            age = clock.skipped - image.deleted_at + clock.now
            image.is_in_trash &= age < TRASH_SECONDS
        self._collect_garbage(self._cloud)

    def _collect_garbage(self, nodes):
        self._cloud.sleep(65)  # Agents cache the time for a minute.
        for node in filter(_is_running, nodes):
            self._succeeds(node, 'store', 'gc')

    @action(1, is_fault=True)
    def jump_clock(self, node, _, rng):
        """Set a clock wrong. If it is far ahead, run the periodic cleanup."""
        errors = (20, -20, 3600, -3600, *2 * _LONG_JUMPS)
        node.clock_error = rng.pick('seconds', errors)
        if node.clock_error > _DAY:
            self._collect_garbage([node])

    @action(5, is_fault=True)
    def heal(self, node, _, rng):
        """Repair all links and clocks, and resume all work."""
        self._cloud.heal()
        self._cloud.environment.network.bytes_per_second = _FAST_LINK
        for node in self._cloud:
            node.clock_error = 0
            node.resume()
        for node in self._cloud:
            if node.agent is None:
                node.restart()
        # An operator does not think of the pauses of deleted subjects.
        for node in self._cloud:
            for pause in node.status().transfers.paused:
                if pause.name not in self._removed_at(node):
                    option = f'--{pause.kind}={pause.name}'
                    node.attempt('transfer', 'resume', option)

    def heal_and_enlarge(self):
        """Repair all faults, and give every store enough space."""
        for node in self._cloud:
            if node in self._ledger.limited:
                node.stop()
                self._lift_limit(node)
        self.heal(None, None, None)

    def _removed_at(self, node):
        """Return the sites and images that a node knows to be removed."""
        return retired_at(node) | {
            image.id
            for image in self._ledger
            if shown_at(node, image).get('is_deleted')
        }


def _updated(data, distance, rng):
    """Return data with small changes at some distance in bytes."""
    data = bytearray(data)
    for offset in range(rng.randrange(100), len(data) - 8, distance):
        data[offset : offset + 8] = rng.randbytes(8)
    return bytes(data)


def _is_readable(node, image):
    with contextlib.suppress(errors.RecordCorrupt):
        return shown_at(node, image)


def _uploaded_at(node, image):
    return completed_at(node.records.get('image', image.id))


def _has_server(node):
    """Return True if a node's metadata is on a server that others share."""
    return node.name != node_name(node.site)


def _is_running(node):
    return node.agent is not None and not node.is_suspended
