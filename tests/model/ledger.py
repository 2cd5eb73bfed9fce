# SPDX-License-Identifier: Apache-2.0
"""The expected state of each image: acknowledged writes and lost data."""

import dataclasses
import hashlib
from typing import Any, NamedTuple

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import all_chunks, name_of
from glance_geo.core.records import trash
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.record import includes, join
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.roles import Role

PLACEMENT = ('geo_policy', 'geo_replicas', 'geo_sites', 'geo_zones')
ATTRIBUTES = ('name', 'protected', 'kernel_id', *PLACEMENT)
"""The attributes and properties that users and thieves change."""
TRASH_SECONDS = 7 * 86_400
"""The default trash period, according to the manual."""


class Violation(AssertionError):
    """The cloud broke a rule.

    :ivar rule: a short name, by which known faults are recognized
    """

    def __init__(self, rule, details):
        super().__init__(f'{rule}: {details}')
        self.rule = rule


class Write(NamedTuple):
    """An acknowledged change of one of the ``ATTRIBUTES``."""

    attribute: str
    value: Any
    node: Any


@dataclasses.dataclass(eq=False)
class Image:
    """An image whose creation was acknowledged.

    :ivar label: the number by which steps refer to the image
    :ivar origin: the site that created the image
    :ivar owner: the project that created the image
    :ivar uploader: the site that accepted the upload
    :ivar data: None while the image is queued
    :ivar writes: the changes that no later change can have replaced
    :ivar requested: each (attribute, value) that an honest user has requested
    :ivar zone: the only zone that has ever been allowed to store the data
    :ivar deleted_by: the nodes that have acknowledged a deletion
    :ivar deleted_at: the seconds that were skipped before the first deletion
    :ivar suspects: the chunks that a fault has corrupted on some disk
    :ivar is_in_trash: the image is deleted, and must be restorable
    :ivar is_destroyed: a fault has destroyed all replicas of some data
    :ivar is_uncertain: a fault or a revert has undone some of its writes
    :ivar disk_faults: the number of faults that may have destroyed a replica
    :ivar may_take_id: this second upload was made before any core site knew
        the first, or a wrong clock has given it the earlier timestamp
    """

    id: str
    label: int
    origin: str
    owner: str = 'demo'
    uploader: str | None = None
    data: bytes | None = dataclasses.field(default=None, repr=False)
    manifest: bytes = dataclasses.field(default=b'', repr=False)
    chunks: frozenset[bytes] = dataclasses.field(
        default=frozenset(), repr=False
    )
    hashes: tuple[str, ...] = dataclasses.field(default=(), repr=False)
    writes: list[Write] = dataclasses.field(default_factory=list)
    requested: set[tuple[str, Any]] = dataclasses.field(
        default_factory=set, repr=False
    )
    zone: str | None = None
    deleted_by: list = dataclasses.field(default_factory=list)
    deleted_at: float = 0
    suspects: frozenset[bytes] = dataclasses.field(
        default=frozenset(), repr=False
    )
    is_in_trash: bool = False
    is_destroyed: bool = False
    is_uncertain: bool = False
    disk_faults: int = 0
    may_take_id: bool = False

    def __post_init__(self):
        # A restored image uses the data of the deleted one, under the old ID.
        self.data_id = self.id

    @property
    def is_intact(self):
        """Whether no fault has affected the image."""
        return not (self.is_destroyed or self.is_uncertain)

    @property
    def must_be_stored(self):
        return (
            bool(self.data)
            and self.is_intact
            and (self.is_in_trash or not self.deleted_by)
        )

    @property
    def is_always_protected(self):
        return ('protected', False) not in self.requested

    def has_owner_rights(self, node):
        return node.role is Role.CORE or node.site == self.origin

    def record_upload(self, node, data):
        (self.manifest,) = read_image_info(
            node.records.get('image', self.id)
        ).manifests
        tables = self.view(node).walk(all_chunks)
        self.chunks = frozenset(name for names, _ in tables for name in names)
        self.data, self.uploader = data, node.site
        self.hashes = tuple(
            hashlib.new(algorithm, data).hexdigest()
            for algorithm in ('sha256', 'sha512')
        )

    def view(self, node):
        """Return the image's chunks in a node's store."""
        return node.store.view([self.data_id], self.manifest)

    def chunks_at(self, nodes):
        """Return the chunks that are intact on the disks of some nodes."""
        return {chunk for node in nodes for chunk in self._intact_at(node)}

    def _intact_at(self, node):
        view = self.view(node)
        places = view.locate(self.chunks)
        suspects = {name: places[name] for name in self.suspects & {*places}}
        # Random data is stored without compression.
        return places.keys() - {
            name
            for name, chunk in view.load_unverified(suspects).items()
            if name_of(chunk.stored) != name
        }

    def is_stored_at(self, nodes):
        """Return True if some nodes together have all data."""
        missing = self.chunks
        for node in nodes:
            missing = missing and missing - self._intact_at(node)
        return not missing

    def may_lack_shards(self, nodes):
        """Return True if a spread image has had more faults than it tolerates.

        All chunks of a small image can survive that by chance, but the replica
        reports cannot prove it.
        """
        return (
            ('geo_policy', 'spread') in self.requested
            and self.disk_faults > 1
            and not any(self.is_stored_at([node]) for node in nodes)
        )


class Ledger:
    """The expected state of a cloud.

    :param known_faults: the rules whose violations are ignored
    :ivar zones: the zone of each site
    :ivar second_uploads: uploads to images that had data at another site,
        which must reappear under new IDs
    :ivar namespaces: the labels of the namespaces that must exist
    :ivar deleted_namespaces: the labels of those that must not exist
    :ivar removed: the names of the sites and nodes that were removed
    :ivar lost_retirements: the sites whose retirement was lost with the only
        site that knew of it
    :ivar restored: the nodes that have lost their metadata disk
    :ivar limited: the nodes whose stores have a small size limit
    :ivar crowded: those of them that have lacked space for an upload,
        and so may purge the trash early
    :ivar stolen: the names of the sites that were ever stolen
    """

    def __init__(self, cloud, zones, known_faults):
        self.zones = zones
        self.images: dict[int, Image] = {}
        self.second_uploads: list[Image] = []
        self.namespaces: set[str] = set()
        self.deleted_namespaces: set[str] = set()
        self.removed: set[str] = set()
        self.lost_retirements: set[str] = set()
        self.restored, self.limited, self.crowded = set(), set(), set()
        self.stolen: set[str] = set()
        self._cloud, self._known_faults = cloud, known_faults

    def __iter__(self):
        return iter(list(self.images.values()))

    @property
    def honest(self):
        """The nodes that are not in the hands of a thief."""
        return [node for node in self._cloud if node.site not in self.stolen]

    @property
    def has_thief(self):
        return bool(self.stolen - self.removed)

    def ignores(self, rule):
        return rule in self._known_faults

    def require(self, condition, rule, details):
        """Return a condition; raise ``Violation`` if it is false."""
        if not condition and not self.ignores(rule):
            raise Violation(rule, details)
        return condition

    def add(self, node, image):
        """Add an image that a node has just created, and return it."""
        shown = shown_at(node, image)
        image.requested = {(name, shown[name]) for name in ATTRIBUTES}
        self.images[image.label] = image
        return image

    def uploads_to(self, image):
        """Return an image and the second uploads to it."""
        return [u for u in (image, *self.second_uploads) if u.id == image.id]

    def record_demand(self, node, size):
        """Note that a node is about to receive an upload of some bytes."""
        capacity = node.store.capacity()
        if capacity.used + size > 0.85 * capacity.limit:
            self.crowded |= {node} & self.limited
        self.excuse_early_purges()

    def excuse_early_purges(self):
        """A crowded node may purge what its site or a core site deleted."""
        for image in self:
            for node in self.crowded.intersection(self._cloud):
                if any(
                    other.role is Role.CORE or other.site == node.site
                    for other in image.deleted_by
                ) and image.chunks_at([node]):
                    image.is_in_trash = False

    def record_lost_metadata(self, victim, survivors):
        """Note the writes that only a node has, before it loses them."""
        for image in (*self, *self.second_uploads):
            seen = {}
            for node in survivors:
                seen = join(seen, writes_at(node, image))
            image.is_uncertain |= not includes(seen, writes_at(victim, image))
        if any(
            not any(
                (copy := node.records.get(record.kind, record.id))
                and includes(copy.seen, record.seen)
                for node in survivors
            )
            for record in victim.records.everything()
            if record.kind == 'namespace'
        ):
            self._forget_namespaces()
        self.lost_retirements |= retired_at(victim).difference(
            *map(retired_at, survivors)
        )

    def _forget_namespaces(self):
        self.namespaces.clear()
        self.deleted_namespaces.clear()

    def record_lost_data(self, survivors):
        """Note the images that a fault has destroyed."""
        for image in (*self, *self.second_uploads):
            image.is_destroyed |= not image.is_stored_at(survivors)
            image.disk_faults += 1

    def record_theft(self, site):
        """Give up a site's disks, and all that a revert will undo."""
        nodes = [node for node in self._cloud if node.site == site]
        self.stolen.add(site)
        self._forget_namespaces()
        self.record_lost_metadata(nodes[0], self.honest)
        has_lost_log = any(node.role is Role.CORE for node in self.restored)
        for image in (*self, *self.second_uploads):
            if site in (image.origin, image.uploader):
                image.is_uncertain = True
            if image.origin == site:
                image.zone = None
            # A core site loses its undo log with its disk.
            image.is_uncertain |= has_lost_log and any(
                node.site == site
                for node in (
                    *image.deleted_by,
                    *(w.node for w in image.writes),
                )
            )
            if any(node.site == site for node in image.deleted_by):
                image.is_uncertain |= not image.is_in_trash
                image.deleted_by = [
                    node for node in image.deleted_by if node.site != site
                ]
                image.is_in_trash &= bool(image.deleted_by)
            image.writes = [w for w in image.writes if w.node.site != site]


def retired_at(node):
    """Return the names of the sites that a node knows to be retired."""
    sites = node.records.list('site')
    return {s.id for s in sites if resolved_values(s).get('retired')}


def writes_at(node, image):
    """Return the version vector of an image's record at a node."""
    record = node.records.get('image', image.id)
    return record.seen if record else {}


def shown_at(node, image):
    """Return what a node shows of an image, or {} if it has no record.

    :returns: the ``ATTRIBUTES``, ``hash`` and ``is_deleted``
    """
    record = node.records.get('image', image.id)
    if record is None or record.is_marker:
        return {}
    values = resolved_values(record)
    values |= present_properties(values)
    return {name: values.get(name) for name in ATTRIBUTES} | {
        'protected': bool(values.get('protected')),
        'hash': (values.get('data') or {}).get('os_hash_value'),
        'is_deleted': trash.is_deleted(record),
    }


def is_deactivated(node, image):
    """Return True if a node's record of an image has the deactivation flag."""
    record = node.records.get('image', image.id)
    return resolved_values(record).get('deactivated')


def values_at(node, image, attribute):
    """Return an attribute's value at a node, and the values in conflict."""
    record = node.records.get('image', image.id)
    fields = record.fields if record else {}
    return {value.data for value in fields.get(attribute, {}).values()} | {
        None if value.data['removed'] else value.data['value']
        for value in fields.get(f'prop:{attribute}', {}).values()
    }
