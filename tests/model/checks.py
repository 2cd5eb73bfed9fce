# SPDX-License-Identifier: Apache-2.0
"""Compares a cloud with the ledger: after each step, and after healing."""

import functools
import hashlib

from glance_geo.core.records import digests
from glance_geo.core.roles import Role
from tests.cloud.images import RequestFailed
from tests.model.actions import names_at

# Longer than the longest backoff, which is 15 minutes plus jitter.
_SETTLE_SECONDS = 1500
_QUIET_SECONDS = 60
# Requests that an idle cloud makes, to detect changes and failures.
_IDLE_ROUTES = {
    '/v1/records',
    '/v1/digest',
    '/v1/ranges',
    '/v1/round',
    '/v1/standing',
}


class Checks:
    """The guarantees. Each method raises ``Violation``."""

    def __init__(self, cloud, ledger, actions):
        self._cloud, self._ledger, self._actions = cloud, ledger, actions
        self._require = ledger.require

    def after_step(self):
        """Check what must hold at every instant, even during faults."""
        for image in self._ledger:
            self._require(
                not image.must_be_stored or image.is_stored_at(self._cloud),
                'P8: the last replica stays',
                image,
            )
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
        for read, image in self._actions.pending:
            self._require(
                not read.done()
                or read.result() in (None, image.data)
                or image.is_uncertain,
                'P2: a download has the original bytes',
                image,
            )

    def after_healing(self):
        """Check the outcome of a history, once all faults are repaired."""
        self._eventually(
            'P4: all sites show the same metadata', self._divergence
        )
        self._check_acknowledged_writes()
        self._restore_trash()
        self._clean_up_after_faults()
        self._eventually(
            'P4: all sites show the same metadata', self._divergence
        )
        self._eventually('P8: required replicas exist', self._missing_replicas)
        self._eventually('P2: active images can be read', self._failed_reads)
        for command in (
            'transfer list',
            'prefetch list',
            'node list',
            'audit',
            'check',
        ):
            self._eventually(
                f'P9: "{command}" forgets what was removed',
                functools.partial(self._stale_references, command),
            )
            if command == 'transfer list':
                for node in self._cloud:
                    node.run('transfer', 'resume')
        self._eventually('P9: a repaired cloud is healthy', self._alerts)
        self._eventually('an idle cloud is quiet', self._activity)
        self._delete_everything()
        self._eventually('P8: deleted data is freed', self._leftovers)

    def _eventually(self, rule, find_problems):
        """Let time pass until a generator function yields no problem."""
        if self._ledger.ignores(rule):
            return
        clock, delay = self._cloud.environment.clock, 2
        deadline = clock.now + _SETTLE_SECONDS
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
                for record in node.records.list('image')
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

    def _check_acknowledged_writes(self):
        listed = self._core.images.list()
        for image in self._ledger:
            if image.is_uncertain:
                continue
            shown = listed.get(image.id)
            self._require(
                bool(shown) != bool(image.deleted_by),
                'P4: creations and deletions take effect',
                image,
            )
            self._require(
                not shown or not image.data or shown.status == 'active',
                'P4: an upload takes effect',
                image,
            )
            self._require(
                not shown or image.names <= names_at(self._core, image),
                'P4: a change takes effect or shows as a conflict',
                image,
            )

    # -- image data -------------------------------------------------------
    def _restore_trash(self):
        listed = {row['id'] for row in self._core.run('trash', 'list')}
        for image in self._ledger:
            if (
                not image.is_in_trash
                or image.is_destroyed
                or image.is_uncertain
            ):
                continue
            if not self._require(
                image.id in listed, 'a deleted image is in the trash', image
            ):
                continue
            result = self._core.attempt('trash', 'restore', image.id)
            if self._require(
                not result.status,
                'an image in the trash can be restored',
                result.messages,
            ):
                self._actions.label += 1
                self._actions.record_restore(image, result.output['id'])

    def _uploads(self):
        """Yield the ID and the ledger's entry of each active image.

        A revert restores images under IDs that the ledger does not have.
        """
        by_hash = {
            hashlib.new(algorithm, image.data).hexdigest(): image
            for image in self._ledger
            if image.data
            for algorithm in ('sha256', 'sha512')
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
        self._core.images.delete(id)
        for image in self._ledger:
            if image.id == id:
                image.deleted_by.append(self._core)

    def _missing_replicas(self):
        yield from self._core.run('image', 'list', '--missing')

    def _failed_reads(self):
        for id, image in self._uploads():
            readers = []
            for node in self._cloud:
                try:
                    data = node.images.download(id)
                except RequestFailed as error:
                    if error.status != 403:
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

    def _delete_everything(self):
        for id in self._core.images.list():
            self._delete(id)
        self._eventually(
            'P4: all sites show the same metadata', self._divergence
        )
        for node in self._cloud:
            if node.role is Role.CORE:
                node.run('trash', 'purge', '--all')

    def _leftovers(self):
        for node in self._cloud:
            node.run('store', 'gc')
            for image in self._ledger:
                if image.chunks_at([node]):
                    yield f'{node} still stores {image}'

    # -- status -----------------------------------------------------------
    def _stale_references(self, command):
        live = self._core.images.list()
        gone = {image.id for image in self._ledger if image.id not in live}
        for node in self._cloud:
            output = node.attempt(*command.split()).text
            for name in sorted(gone | self._ledger.removed):
                if name in output:
                    yield f'{node} refers to {name}'

    def _alerts(self):
        for node in self._cloud:
            result = node.attempt('check')
            if result.status:
                yield f'{node}: {result.output["summary"]}'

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
