# SPDX-License-Identifier: Apache-2.0
"""Compares a cloud with the ledger: after each step, and after healing."""

import collections
import contextlib
import functools

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records import digests
from glance_geo.core.roles import Role
from glance_geo.replication.monitoring import metrics
from tests.model import disks, merging, thief
from tests.model.actions import SETTLE_SECONDS
from tests.model.ledger import ATTRIBUTES, TRASH_SECONDS, shown_at, values_at
from tests.support.cloud.images import RequestFailed

TRANSFER_RATE = 200_000
"""Each node's bandwidth limit, in bytes per second."""
_QUIET_SECONDS = 60
# Longer than the simulated time of any history, apart from the skipped time.
_MARGIN_SECONDS = 4 * 3600
# An allowance for manifests, and for the metadata that shares the links.
_OVERHEAD_BYTES = 30_000
# Requests that an idle cloud makes, to detect changes and failures.
_IDLE_ROUTES = {
    '/v1/records',
    '/v1/digest',
    '/v1/ranges',
    '/v1/round',
    '/v1/standing',
}
# The commands that show state, and the metrics. None of them may name an
# image, a site or a node that was removed.
_VIEWS = (
    'transfer list',
    'prefetch list',
    'image list',
    'node list',
    'audit',
    'sync',
    'status',
    'metrics',
    'check',
)
# The fields of the status that keep a record of retired sites on purpose.
_HISTORY = {
    'sites',
    'retired',
    'roles',
    'releases',
    'trusted_sites',
    'vector',
    'quarantined',
    'rejected_requests',
    'servers',
}


class Checks:
    """The guarantees. Each method raises ``Violation``."""

    def __init__(self, cloud, ledger, actions):
        self._cloud, self._ledger, self._actions = cloud, ledger, actions
        self._require = ledger.require

    def after_step(self):
        """Check what must hold at every instant, even during faults."""
        honest = self._ledger.honest
        self._ledger.excuse_early_purges()
        for image in self._ledger:
            self._require(
                not image.must_be_stored or image.is_stored_at(honest),
                'rule 1: the last replica of a deleted image stays'
                if image.deleted_by or self._is_deleted_by_thief(image)
                else 'P8: the last replica stays',
                image,
            )
            if self._ledger.stolen and not image.is_uncertain:
                for node in honest:
                    self._check_containment(node, image)
            outside = [
                node
                for node in self._cloud
                if image.zone not in (None, self._ledger.zones[node.site])
            ]
            self._require(
                not image.chunks_at(outside),
                'P7: data stays in its zone',
                image,
            )
        for read, image, part in self._actions.pending:
            uploads = self._ledger.uploads_to(image)
            self._require(
                not read.done()
                or read.result() is None
                or any(read.result() == one.data[part] for one in uploads)
                or image.is_uncertain,
                'P2: a download has the original bytes',
                image,
            )
        for node in honest:
            for pack in node.store.pack_files():
                data = pack.read_bytes().replace(disks.marker(node), b'')
                self._require(
                    disks.MARKER not in data,
                    'P2: a node stores no corrupt chunk that it receives',
                    node,
                )

    def _is_deleted_by_thief(self, image):
        return self._ledger.stolen and any(
            shown_at(node, image).get('is_deleted')
            for node in self._ledger.honest
        )

    def _check_containment(self, node, image):
        """Check what a thief cannot change, even before the revert."""
        shown = shown_at(node, image)
        if not shown:
            return
        self._require(
            shown['hash'] in (None, *image.hashes)
            or len(self._ledger.uploads_to(image)) > 1,
            'P10: the data of an image is never replaced',
            (node, image),
        )
        self._require(
            not image.is_always_protected
            or not (shown['is_deleted'] or _foreign_values(shown, image)),
            'rule 2: a thief cannot change a protected image',
            (node, shown, image),
        )

    def after_healing(self, trash_expires):
        """Check the outcome of a history, once all faults are repaired."""
        self._eventually(
            'P4: all sites show the same metadata', self._divergence
        )
        self._eventually('P10: a revert undoes all changes', self._thefts)
        self._eventually(
            'P4: a second upload survives under another ID',
            self._lost_second_uploads,
        )
        self._eventually(
            'P4: all sites show the same metadata', self._divergence
        )
        self._check_acknowledged_writes()
        for node in self._cloud:
            self._actions.edits.check(node)
            merging.check_namespaces(self._ledger, node)
        for image in self._ledger:
            with contextlib.suppress(RequestFailed):
                merging.check_access(self._ledger, self._core, image)
        self._review_quarantine()
        self._eventually('P8: garbage collection runs', self._blocked_stores)
        self._restore_trash()
        self._reactivate()
        self._clean_up_after_faults()
        self._eventually(
            'P4: all sites show the same metadata', self._divergence
        )
        self._eventually('P8: required replicas exist', self._missing_replicas)
        self._eventually('P2: active images can be read', self._failed_reads)
        for command in _VIEWS:
            self._eventually(
                f'P9: "{command}" forgets what was removed',
                functools.partial(self._stale_references, command),
            )
        self._eventually('P9: a repaired cloud is healthy', self._alerts)
        self._eventually('an idle cloud is quiet', self._activity)
        self._eventually('an upload outlives its site', self._refused_uploads)
        self._delete_everything(trash_expires)
        self._eventually('P8: deleted data is freed', self._leftovers)

    def _eventually(self, rule, find_problems):
        """Let time pass until a generator function yields no problem."""
        if self._ledger.ignores(rule):
            return
        clock, delay = self._cloud.environment.clock, 2
        deadline = clock.now + SETTLE_SECONDS
        while (
            problem := next(find_problems(), None)
        ) and clock.now < deadline:
            self._cloud.sleep(delay)
            delay = min(2 * delay, 120)
            self.after_step()
        self._require(problem is None, rule, problem)

    @property
    def _core(self):
        return next(node for node in self._cloud if node.role is Role.CORE)

    # -- metadata ---------------------------------------------------------
    def _divergence(self):
        def summary(node):
            return {
                record.key: digests.digest(record)
                for kind in ('image', 'namespace')
                for record in node.records.list(kind)
                if not node.records.gc.is_deleted_or_expired(record)
            }.items()

        first, *others = self._cloud
        for node in others:
            if difference := summary(first) ^ summary(node):
                yield f'{first} and {node} differ in {min(difference)[0]}'
            vector = node.records.replication.vector()
            if vector != first.records.replication.vector():
                yield f'{first} and {node} have different version vectors'
        for node in self._cloud:
            if reason := node.records.replication.stale_reason:
                yield f'{node} rejects writes: {reason}'

    def _thefts(self):
        if not self._ledger.stolen:
            return
        by_id = {image.id: image for image in self._ledger}
        for id, listed in self._core.images.list().items():
            if id not in by_id and listed.name == thief.NAME:
                yield f'the thief has created {id}'
        for image in self._ledger:
            shown = shown_at(self._core, image)
            if image.is_uncertain or image.deleted_by:
                continue
            if not shown or shown['is_deleted']:
                if not image.is_destroyed:
                    yield f'{image} is deleted'
            elif foreign := _foreign_values(shown, image):
                yield f'{image} has {foreign}'

    def _lost_second_uploads(self):
        listed = self._core.images.list()
        ids = {shown.os_hash_value: id for id, shown in listed.items()}
        first = {image.id: image for image in self._ledger}
        for second in self._ledger.second_uploads:
            image = first[second.id]
            if image.is_uncertain or image.deleted_by or second.is_uncertain:
                continue
            id = ids.get(second.hashes[-1])
            if (
                id == image.id
                and second.may_take_id
                and (image.hashes[-1] in ids or image.is_destroyed)
            ):
                image.is_uncertain = True  # The first upload has a new ID.
            elif id in (None, image.id):
                yield second

    def _check_acknowledged_writes(self):
        listed = self._core.images.list()
        for image in self._ledger:
            shown = listed.get(image.id)
            if image.is_uncertain or (
                image.is_destroyed and self._ledger.stolen and not shown
            ):
                continue
            if (
                shown
                and image.deleted_by
                and ('protected', True) in (image.requested)
            ):
                for node in image.deleted_by:
                    self._check_conflict(node, image, 'delet')
                image.deleted_by, image.is_in_trash = [], False
            self._require(
                bool(shown) != bool(image.deleted_by),
                'P4: creations and deletions take effect',
                image,
            )
            if not shown:
                continue
            self._require(
                not image.data or shown.os_hash_value in image.hashes,
                'P4: the first upload takes effect',
                image,
            )
            for attribute, value, node in image.writes:
                if value not in values_at(self._core, image, attribute):
                    self._check_conflict(node, image, attribute)

    def _check_conflict(self, node, image, field):
        """Check a write that has no effect, which only an edge site's may."""
        if self._ledger.stolen and node.role is Role.EDGE:
            return  # It can have built on a change by the thief.
        if node not in self._cloud or node in self._ledger.restored:
            # The site that made the write is the one that shows the conflict.
            is_shown = True
        else:
            is_shown = any(
                row['id'] == image.id and field in row['field']
                for row in node.run('conflicts', 'list')
            )
        self._require(
            is_shown and not image.has_owner_rights(node),
            'P4: a change takes effect or shows as a conflict',
            (node, field, image),
        )

    def _review_quarantine(self):
        """Discard the entries that a thief or a conflict explains."""
        for node in {node.site: node for node in self._cloud}.values():
            for row in node.run('quarantine', 'list'):
                is_theft = row['peer'] in self._ledger.stolen
                self._require(
                    is_theft or row['kind'] != 'unauthorized',
                    'no honest site is reported as compromised',
                    (node, row),
                )
                if is_theft or row['kind'] in ('undone', 'damaged'):
                    node.run('quarantine', 'discard', row['id'])

    # -- image data -------------------------------------------------------
    def _restore_trash(self):
        listed = {row['id'] for row in self._core.run('trash', 'list')}
        for image in self._ledger:
            if not (image.is_in_trash and image.is_intact):
                continue
            result = self._core.attempt('trash', 'restore', image.id)
            if result.status and image.may_lack_shards(self._cloud):
                continue
            if self._require(
                image.id in listed and not result.status,
                'rule 1: a deleted image can be restored',
                (image, result.messages),
            ):
                self._actions.label += 1
                self._actions.record_restore(
                    self._core, image, result.output['id']
                )

    def _reactivate(self):
        for id, shown in self._core.images.list().items():
            if shown.status == 'deactivated':
                merging.write(self._core, id, 'deactivated', False)

    def _uploads(self):
        """Yield the ID and the ledger's entry of each active image.

        A revert restores images under IDs that the ledger does not have.
        """
        by_hash = {
            value: image
            for image in (*self._ledger, *self._ledger.second_uploads)
            for value in image.hashes
        }
        by_id = {image.id: image for image in self._ledger}
        for id, shown in self._core.images.list().items():
            if shown.status == 'active':
                original = by_hash.get(shown.os_hash_value)
                known = by_id.get(id)
                same = known and original and known.data == original.data
                yield id, known if same else original

    def _clean_up_after_faults(self):
        """Do what the operator must do after data was lost."""
        for id, image in self._uploads():
            if (
                image is None
                or image.is_destroyed
                or (
                    not image.must_be_stored
                    and not image.is_stored_at(self._cloud)
                )
            ):
                self._delete(id)

    def _delete(self, id):
        if self._core.images.show(id).protected:
            self._core.images.update(id, protected=False)
        self._core.images.delete(id)
        for image in self._ledger:
            if image.id == id:
                image.deleted_by.append(self._core)
                image.deleted_at = self._cloud.environment.clock.skipped
                image.is_in_trash = image.is_stored_at(self._cloud)
                image.requested.add(('protected', False))

    def _missing_replicas(self):
        yield from self._core.run('image', 'list', '--missing')

    def _failed_reads(self):
        for id, image in self._uploads():
            readers = []
            for node in self._cloud:
                try:
                    data = self._measured_download(node, id, image)
                except RequestFailed as error:
                    # A site that has a part of the data aborts the response.
                    is_denied = 'that its placement allows' in str(error)
                    if error.status != 403 and not is_denied:
                        yield f'{image} at {node}: {error}'
                else:
                    readers.append(node)
                    self._require(
                        data == image.data,
                        'P2: a download has the original bytes',
                        image,
                    )
            if not readers and not image.zone:
                yield f'no site may read {image}'

    def _measured_download(self, node, id, image):
        """Download an image, and check the traffic that this causes."""
        environment = self._cloud.environment
        before = collections.Counter(environment.network.bytes)
        started = environment.clock.now
        present = image.view(node).locate(image.chunks).values()
        lacking = len(image.data) - sum(place.raw for place in present)
        data = node.images.download(id)
        received = sum(
            size
            for (_, site), size in (environment.network.bytes - before).items()
            if site == node.site
        )
        details = node, image, received, lacking
        self._require(
            received < lacking + _OVERHEAD_BYTES,
            'P5: only missing data crosses a link',
            details,
        )
        # A node that was idle may use the allowance of one second at once.
        seconds = environment.clock.now - started + 1
        self._require(
            received < TRANSFER_RATE * seconds + _OVERHEAD_BYTES,
            'P6: the bandwidth limit holds',
            details,
        )
        return data

    def _delete_everything(self, trash_expires):
        """Delete all images, and purge the trash or let its period end."""
        for id in self._core.images.list():
            self._delete(id)
        self._eventually(
            'P4: all sites show the same metadata', self._divergence
        )
        if trash_expires:
            self._actions.skip(TRASH_SECONDS - _MARGIN_SECONDS)
            self.after_step()
            self._actions.skip(2 * _MARGIN_SECONDS)
        else:
            for image in self._ledger:
                image.is_in_trash = False
            self._core.run('trash', 'purge', '--all')

    def _refused_uploads(self):
        """Upload data to the queued images of the removed sites."""
        core = self._core
        for id, shown in core.images.list().items():
            home = read_image_info(core.records.get('image', id)).home
            if shown.status == 'queued' and home in self._ledger.removed:
                try:
                    core.images.upload(id, b'late')
                except RequestFailed as error:
                    if error.status != 403:
                        yield f'{id}: {error}'
                    continue
                for image in self._ledger:
                    if image.id == id and image.data is None:
                        image.record_upload(core, b'late')

    def _blocked_stores(self):
        for node in self._cloud:
            result = node.attempt('store', 'gc')
            if result.status:
                yield f'{node}: {result.messages}'

    def _leftovers(self):
        yield from self._blocked_stores()
        for node in self._cloud:
            for image in (*self._ledger, *self._ledger.second_uploads):
                if image.chunks_at([node]):
                    yield f'{node} still stores {image}'

    # -- status -----------------------------------------------------------
    def _stale_references(self, command):
        live = self._core.images.list()
        gone = {image.id for image in self._ledger if image.id not in live}
        for node in self._cloud:
            for part, text in _view(node, command).items():
                for name in sorted(gone | self._ledger.removed):
                    if name in text:
                        yield f'{node} refers to {name} in {part}: {text}'

    def _alerts(self):
        for node in self._cloud:
            result = node.attempt('check')
            if result.status:
                self._lower_replica_counts(node)
                yield f'{node}: {result.output["summary"]}'

    def _lower_replica_counts(self, node):
        """Answer the warning about images that need more sites than exist."""
        warnings = node.status().under_replicated.oldest
        for id, image in self._uploads():
            record = self._core.records.get('image', id)
            zone = read_image_info(record).properties.get('geo_zones')
            count = sum(
                zone in (None, self._ledger.zones[site])
                for site in {each.site for each in self._cloud}
            )
            if id in warnings and 0 < count < warnings[id].required_replicas:
                image.requested.add(('geo_replicas', str(count)))
                self._core.images.update(id, geo_replicas=str(count))

    def _activity(self):
        before = self._core.records.replication.vector()
        for node in self._cloud:
            node.requests.clear()
        for _ in range(0, _QUIET_SECONDS, 5):
            self._cloud.sleep(5)
            if self._core.records.replication.vector() != before:
                yield 'the sites keep writing metadata'
            for node in self._cloud:
                if unexpected := set(node.requests) - _IDLE_ROUTES:
                    yield f'{node} keeps serving {sorted(unexpected)}'


def _view(node, command):
    """Return the parts of a command's output that describe the present."""
    if command == 'metrics':
        status = node.status()
        return {f.full_name: str(f.read(status)) for f in metrics.FAMILIES}
    result = node.attempt(*command.split())
    if command != 'status':
        return {'its output': result.text}
    fields = result.output
    fields['peers'] = [peer for peer in fields['peers'] if not peer['retired']]
    return {key: str(fields[key]) for key in fields.keys() - _HISTORY}


def _foreign_values(shown, image):
    """Return the attributes with a value that no honest user has requested."""
    return {(name, shown[name]) for name in ATTRIBUTES} - image.requested
