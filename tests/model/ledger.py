# SPDX-License-Identifier: Apache-2.0
"""The expected state of each image: acknowledged writes and lost data."""

import dataclasses

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.records.record import includes, join


class Violation(AssertionError):
    """The cloud broke a rule.

    :ivar rule: a short name, by which known faults are recognized
    """

    def __init__(self, rule, details):
        super().__init__(f'{rule}: {details}')
        self.rule = rule


@dataclasses.dataclass(eq=False)
class Image:
    """An image whose creation was acknowledged.

    :ivar label: the number by which steps refer to the image
    :ivar data: None while the image is queued
    :ivar names: the acknowledged names that no later rename has replaced
    :ivar zone: the only zone that has ever been allowed to store the data
    :ivar deleted_by: the nodes that have acknowledged a deletion
    :ivar is_in_trash: the image is deleted, and must be restorable
    :ivar is_destroyed: a fault has destroyed all replicas of some data
    :ivar is_uncertain: a fault or a revert has undone some of its writes
    """

    id: str
    label: int
    data: bytes | None = dataclasses.field(default=None, repr=False)
    manifest: bytes = dataclasses.field(default=b'', repr=False)
    chunks: frozenset[bytes] = dataclasses.field(
        default=frozenset(), repr=False
    )
    names: set[str] = dataclasses.field(default_factory=set)
    zone: str | None = None
    deleted_by: list = dataclasses.field(default_factory=list)
    is_in_trash: bool = False
    is_destroyed: bool = False
    is_uncertain: bool = False

    def __post_init__(self):
        # A restored image uses the data of the deleted one, under the old ID.
        self.data_id = self.id

    @property
    def must_be_stored(self):
        return bool(self.data) and not (
            self.deleted_by or self.is_destroyed or self.is_uncertain
        )

    def record_upload(self, node, data):
        (self.manifest,) = read_image_info(
            node.records.get('image', self.id)
        ).manifests
        tables = self._view(node).walk(all_chunks)
        self.chunks = frozenset(name for names, _ in tables for name in names)
        self.data = data

    def _view(self, node):
        return node.store.view([self.data_id], self.manifest)

    def chunks_at(self, nodes):
        """Return the chunks that are on the disks of some nodes."""
        return {
            chunk
            for node in nodes
            for chunk in self.chunks
            - set(self._view(node).missing(sorted(self.chunks)))
        }

    def is_stored_at(self, nodes):
        """Return True if some nodes together have all data."""
        missing = sorted(self.chunks)
        for node in nodes:
            missing = missing and self._view(node).missing(missing)
        return not missing


class Ledger:
    """The expected state of a cloud.

    :param known_faults: the rules whose violations are ignored
    :ivar zones: the zone of each site
    :ivar removed: the names of the sites and nodes that were removed
    """

    def __init__(self, zones, known_faults):
        self.zones = zones
        self.images: dict[int, Image] = {}
        self.removed: set[str] = set()
        self._known_faults = known_faults

    def __iter__(self):
        return iter(list(self.images.values()))

    def ignores(self, rule):
        return rule in self._known_faults

    def require(self, condition, rule, details):
        """Return a condition; raise ``Violation`` if it is false."""
        if not condition and not self.ignores(rule):
            raise Violation(rule, details)
        return condition

    def record_lost_metadata(self, victim, survivors):
        """Note the writes that only a node has, before it loses them."""
        for image in self:
            seen = {}
            for node in survivors:
                seen = join(seen, _writes(node, image))
            image.is_uncertain |= not includes(seen, _writes(victim, image))

    def record_lost_data(self, survivors):
        """Note the images that a fault has destroyed."""
        for image in self:
            image.is_destroyed |= not image.is_stored_at(survivors)


def _writes(node, image):
    record = node.records.get('image', image.id)
    return record.seen if record else {}
