# SPDX-License-Identifier: Apache-2.0
"""Decides at which sites an image's data is required or allowed.

The rules are in ``core.placement.policy``. This module supplies them with the
inputs that are stored outside the image's record: the sites' zones, the
selected replica set and prefetch requests.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Collection, Iterable, Mapping

from glance_geo.core import errors
from glance_geo.core.images import aliases
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_image_info,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy, prefetch, replica_set
from glance_geo.core.placement.policy import Decision
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records.authority import origin_of
from glance_geo.core.records.collisions import MOVED_FROM
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.roles import Role
from glance_geo.core.site_info import SiteInfo


def zone_of(record: Record | None) -> str:
    """Return the zone that a site record declares, or '' if it declares
    none.
    """
    return SiteInfo.from_record(record).zone


def is_core_site(records: RecordReader, site: str) -> bool:
    """Return True if a site's record shows that it is a core site."""
    try:
        record = records.get('site', site)
    except errors.UNREADABLE_RECORD:
        return False
    return SiteInfo.from_record(record).role == Role.CORE


def replica_set_of(record: Record | None) -> ReplicaSet | None:
    """Return the set of sites that a placement record selects for an image's
    replicas, or None if there is no selection.
    """
    return replica_set.from_document(
        None
        if record is None
        else resolved_values(record).get(replica_set.FIELD)
    )


def prefetch_requests(record: Record | None) -> dict[str, PrefetchRequest]:
    """Return the prefetch requests in an image's placement record, by site
    name.
    """
    values = {} if record is None else resolved_values(record)
    return {
        site: prefetch.from_document(request)
        for site, request in PREFETCHES.of(values)
    }


def member_zones(site_records: Iterable[Record]) -> dict[str, str]:
    """Return the zone of every site that is not retired, by site name."""
    return {
        record.id: zone_of(record)
        for record in site_records
        if not resolved_values(record).get('retired')
    }


def successor_of(site_records: Iterable[Record]) -> str | None:
    """Return the core site that inherits the images of retired sites."""
    return min(_members(site_records, Role.CORE), default=None)


def _members(
    site_records: Iterable[Record], role: Role | None = None
) -> set[str]:
    return {
        record.id
        for record in site_records
        if not resolved_values(record).get('retired')
        and role in (None, SiteInfo.from_record(record).role)
    }


def current_home(
    home: str | None, site_records: Collection[Record]
) -> str | None:
    """Return an image's home site, or its successor if that site is retired.

    The successor coordinates the image, and stores it only if placement asks.
    """
    retired = {record.id for record in site_records} - _members(site_records)
    return (successor_of(site_records) or home) if home in retired else home


def managing_site(
    image: Record, site_records: Collection[Record]
) -> str | None:
    """Return the site that uses the owner's rights on behalf of other sites.

    This is the image's home, unless that is retired, or is an edge site that
    did not create the image. A core site then takes its place.
    """
    home = current_home(resolved_values(image).get('home'), site_records)
    if home in _members(site_records, Role.EDGE) and home != origin_of(image):
        return successor_of(site_records) or origin_of(image)
    return home


class Placement:
    """Decides at which sites one image's data is required or allowed.

    Records are cached after the first read, so create a new instance for each
    evaluation.

    :param include_prefetch: take prefetch requests into account. They never
        change where the data is allowed, and cost one more record read.
    :param is_advisory: no removal depends on the decisions, so the placement
        record may be outdated, and counts as absent if it is unavailable
    """

    def __init__(
        self,
        records: RecordReader,
        image_info: ImageInfo,
        include_prefetch: bool = True,
        is_advisory: bool = False,
    ):
        self._records = records
        self._is_advisory = is_advisory
        self._image_info = image_info
        self._include_prefetch = include_prefetch
        self._zones = policy.zone_patterns(image_info.properties)

    def at(self, site: str, sites: Iterable[str] = ()) -> Decision:
        """Return whether the image's data is required and allowed at a site,
        and why.

        :param sites: all known sites; if given, the reason mentions any
            unknown sites that the policy names
        """
        decision = self._decide(site, sites, self.selected_replicas)
        if decision.required and not decision.shard or not decision.allowed:
            return decision
        return prefetch.apply_request(decision, self.requests.get(site))

    def denial(self, site: str) -> str | None:
        """Return why a site may not store the image's data, or None if it may.

        The answer does not depend on the image's placement record, so a
        download works while that record is unavailable.
        """
        decision = self._decide(site, (), None)
        return None if decision.allowed else decision.reason

    def _decide(
        self, site: str, sites: Iterable[str], selection: ReplicaSet | None
    ) -> Decision:
        if self._originals and not any(
            _may_store(self._records, original, site)
            for original in self._originals
        ):
            return Decision(
                False,
                False,
                f'the data belongs to image {self._originals[0].id}, whose '
                'placement excludes this site',
            )
        decision = policy.decide(
            self._image_info.properties,
            self._image_info.home,
            site,
            sites,
            self._zone(site),
            selection,
        )
        if self._image_info.trashed and decision.allowed:
            # Leases protect the data. Only a drain moves it.
            shard = (
                self.spread.shard(site) if selection and self.spread else None
            )
            return Decision(False, True, 'the image is in the trash', shard)
        if self._image_info.default_origin is not None:
            decision = dataclasses.replace(
                decision,
                reason=f'{decision.reason} '
                f'({self._image_info.default_origin})',
            )
        return decision

    @functools.cached_property
    def _originals(self) -> list[Record]:
        """The images whose placement also applies, because an edge site that
        may not store their data created this image as an alias of them.

        ``alias_denial`` cannot detect an alias that arrives first.
        """
        records, origin = self._records, self._image_info.moved_from
        if origin in (None, self._image_info.image):
            return []
        try:
            alias = records.get('image', self._image_info.image)
            images = records.images_of(str(origin))
        except errors.UNREADABLE_RECORD:
            return []  # Requests for chunks fail on the same records.
        if not (alias and alias.creation) or _is_original(records, alias):
            return []
        originals = [
            other
            for other in images
            if _is_original(records, other)
            and aliases.contents(other) & aliases.contents(alias)
        ]
        permitted = set[bytes | str]().union(
            *(
                aliases.contents(other)
                for other in originals
                if _may_store(records, other, alias.creation.site)
            )
        )
        forbidden = aliases.contents(alias) - permitted
        return [o for o in originals if aliases.contents(o) & forbidden]

    @functools.cached_property
    def selected_replicas(self) -> ReplicaSet | None:
        """The sites that were selected to store the image, or None if its
        policy needs no selection or none has been made yet.
        """
        return (
            replica_set_of(self._record)
            if self._image_info.needs_replica_set or self._image_info.trashed
            else None
        )

    @property
    def spread(self) -> ReplicaSet | None:
        """The sites across which the image's chunks are distributed.

        Under the ``spread`` placement policy, each of these sites stores only
        a subset of the chunks. The value is None if the image uses another
        policy, or if no sites have been selected for this policy yet.
        """
        selection = self.selected_replicas
        if (
            selection is None
            or not self._image_info.may_have_shards
            # Ignore a selection that was made for another policy.
            or not 0 < selection.chunk_replicas <= len(selection.sites)
        ):
            return None
        return selection

    @functools.cached_property
    def requests(self) -> Mapping[str, PrefetchRequest]:
        """The requests to prefetch the image, by site name.

        In the trash, only a drain moves data. Its request ends when the site
        is retired, or the target would try forever to replace lost data.
        """
        requests = (
            prefetch_requests(self._record) if self._include_prefetch else {}
        )
        return {
            site: request
            for site, request in requests.items()
            if not self._image_info.trashed
            or (request.drained and not self._is_retired(request.drained))
        }

    def _is_retired(self, site: str) -> bool:
        state = next(self._records.advisory_states([f'site/{site}']), None)
        return isinstance(state, Record) and not _members([state])

    @functools.cached_property
    def _record(self) -> Record | None:
        if self._is_advisory:
            key = f'placement/{self._image_info.image}'
            state = next(self._records.advisory_states([key]), None)
            return state if isinstance(state, Record) else None
        try:
            return self._records.get('placement', self._image_info.image)
        except errors.UNREADABLE_RECORD:
            return None

    def required_other_replicas(
        self, site: str, sites: Collection[str]
    ) -> int:
        """Return how many other sites must have the image before ``site`` may
        evict a replica that placement does not require there.

        :param sites: all member sites
        """
        properties = self._image_info.properties
        if self._image_info.trashed or not (
            self._image_info.needs_replica_set and self.is_in_zones(site)
        ):
            return 1  # this replica does not substitute for a required one
        if self.selected_replicas is None:
            return (
                policy.parse_replica_count(properties.get('geo_replicas')) or 1
            )
        return max(1, len({*self.selected_replicas.sites}.intersection(sites)))

    def is_in_zones(self, site: str) -> bool:
        """Return True if a site is in a zone that may store the image.

        A zone is a named group of sites. The image property ``geo_zones``
        lists the permitted zones.
        """
        return policy.is_in_zones(self._zones, site, self._zone(site))

    def check_upload(self, site: str) -> None:
        """Check that a site may accept an upload of the image's data.

        :raises PlacementForbidden: the site is outside the zones (named groups
            of sites) that the image property ``geo_zones`` permits
        """
        if not self.is_in_zones(site):
            raise errors.PlacementForbidden.public(
                f'the data of image {self._image_info.image} may not be '
                f'stored at site {site}, which is outside '
                f'geo_zones={",".join(self._zones)}. Use a site in those '
                'zones, or change the property'
            )

    def _zone(self, site: str) -> str:
        """Return a site's zone, or '' if the decision does not depend on
        it.
        """
        if policy.is_in_zones(self._zones, site):
            return ''
        try:
            return zone_of(self._records.get('site', site))
        except errors.UNREADABLE_RECORD:
            return ''  # an unknown zone must not grant access

    def required_at(self, sites: Collection[str]) -> set[str]:
        """Return those of ``sites`` at which placement requires the image's
        data.
        """
        properties = self._image_info.properties
        # Every other policy requires the data only at sites that are named
        # explicitly.
        named = (
            sites
            if properties.get('geo_policy') == 'everywhere'
            else {
                self._image_info.home or '',
                *policy.parse_list(properties.get('geo_sites')),
                *(
                    self.selected_replicas.sites
                    if self.selected_replicas
                    else ()
                ),
                *self.requests,
            }
        )
        return {
            site
            for site in set(named).intersection(sites)
            if self.at(site).required
        }


def decide(
    records: RecordReader,
    image_info: ImageInfo,
    site: str,
    include_prefetch: bool = True,
) -> Decision:
    """Decide whether a site must store, and may store, an image's data.

    :param include_prefetch: take into account requests to download the image
        to the site in advance. They can only make the data required, so pass
        False to save a read if only the result's ``allowed`` matters.
    """
    return Placement(records, image_info, include_prefetch).at(site)


def denial(
    records: RecordReader, image_info: ImageInfo, site: str
) -> str | None:
    """Return why a site may not store an image's data, or None if it may."""
    return Placement(records, image_info).denial(site)


def find_image(
    records: RecordReader, id: str, manifest: bytes
) -> ImageInfo | None:
    """Return the image that uses a manifest stored under an image ID, or None.

    Reads only one record if the image that has the ID is active and uses the
    manifest.

    :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
    """
    record = records.get('image', id)
    found = record and read_image_info(record)
    if found and found.ready and manifest in found.manifests:
        return found
    return find_by_manifest(records, id, manifest)


def deleting_edge_sites(records: RecordReader, *images: ImageInfo) -> set[str]:
    """Return the edge sites that may have put images into the trash.

    Such a site may be stolen, and may purge its own replica at any time.
    Therefore no other site relies on its replica, or purges the images early.
    """
    return {
        site
        for image_info in images
        for site in image_info.deleters
        if not is_core_site(records, site)
    }


def must_keep(records: RecordReader, image_info: ImageInfo, site: str) -> bool:
    """Return True if a site is an image's home or a required replica site."""
    return not image_info.trashed and (
        image_info.home == site or decide(records, image_info, site).required
    )


def _is_original(records: RecordReader, image: Record) -> bool:
    """Return True unless an image is an alias that an edge site created."""
    return MOVED_FROM not in image.extra or (
        image.creation is not None
        and is_core_site(records, image.creation.site)
    )


def _may_store(records: RecordReader, image: Record, site: str) -> bool:
    """Return True if an image's own placement allows a site to store it."""
    image_info = dataclasses.replace(read_image_info(image), moved_from=None)
    return site == origin_of(image) or not denial(records, image_info, site)


def may_read(records: RecordReader, image: Record, site: str) -> bool:
    """Return True if an image is active, and a site may store its data."""
    return read_image_info(image).ready and _may_store(records, image, site)


def alias_denial(
    records: RecordReader, alias: Record, site: str, known: Collection[Record]
) -> str | None:
    """Check that an edge site may use the data in an image's locations.

    The origin of an image may restore it. Another site may have uploaded the
    same data under the same ID, which is accepted if it may read that image.

    :param known: accepted states of the alias, whose data is not checked again
    :returns: the reason why the site may not do so, or None
    :raises RecordCorrupt, RecordTooNew: one of the other images is unreadable
    """
    origin = alias.extra.get(MOVED_FROM)
    if alias.kind != 'image':
        return None
    if aliases.foreign_urls(alias).difference(
        *map(aliases.foreign_urls, known)
    ):
        return (
            'a location refers to the data of another image, or to a '
            'site-local store of other sites'
        )
    if origin is None:
        return None
    added = aliases.contents(alias).difference(*map(aliases.contents, known))
    used: set[bytes | str] = set()
    for other in records.images_of(origin) if added else ():
        if origin_of(other) == site or (
            other.id == origin and may_read(records, other, site)
        ):
            added -= aliases.contents(other)
        used |= aliases.contents(other)
    if added.isdisjoint(used):
        return None
    return (
        f'only the site that created image {origin} or a core site can use '
        'its data for another image'
    )


def read_shard_set(
    records: RecordReader, image_info: ImageInfo
) -> ReplicaSet | None:
    """Return the sites among which an image's chunks are split.

    :returns: None if placement stores the image as complete replicas
    """
    return Placement(records, image_info, include_prefetch=False).spread
