# SPDX-License-Identifier: Apache-2.0
"""Where an image's bits should be, and may be, by all that the records say.

The rules are in ``core.placement.policy``. Here they get what is not in the
image's own record.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import (
    defaults,
    policy,
    prefetch,
    quota,
    replica_set,
)
from glance_geo.core.placement.policy import Decision
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.quota import ReplicaDemand
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records.families import PROPERTIES, STAGED
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import shown


def zone_of(record: Record | None) -> str:
    """Return the zone that a site says it is in; '': it says none."""
    said = {} if record is None else shown(record).get('site') or {}
    return said.get('zone') or ''


def chosen_by(record: Record | None) -> ReplicaSet | None:
    """Return the decision that a placement's record tells."""
    return replica_set.from_document(
        None if record is None else shown(record).get(replica_set.FIELD)
    )


def asked(values: Mapping[str, Any]) -> ReplicaDemand | None:
    """Return what an image asks of other sites, by its record's shown values;
    None: nothing, or nothing that is followed."""
    default = values.get(defaults.FIELD)
    own = PROPERTIES.field('geo_policy') in values
    if not (own or default):
        return None  # so it is for nearly all images
    if values.get(quota.FIELD) or (values.get('deletion') or {}).get('status'):
        return None
    return quota.replica_demand(
        defaults.apply_default(default, present_properties(values)),
        values.get('home'),
        (values.get('data') or {}).get('size'),
    )


def requests_in(record: Record | None) -> dict[str, PrefetchRequest]:
    """Return site -> the request that it has an image early, which a
    placement's record tells."""
    values = {} if record is None else shown(record)
    return {
        site: prefetch.from_document(its) for site, its in STAGED.of(values)
    }


def zones(found: Iterable[Record]) -> dict[str, str]:
    """Return site -> zone of those that take part, of all sites' records."""
    return {
        record.id: zone_of(record)
        for record in found
        if not shown(record).get('retired')
    }


class Placement:
    """Says at which sites one image should be, and may be.

    What it has read it does not read again: for one look at the image.

    :param staged: whether requests count that sites have the image for some
        time. They change nothing about where it may be, and are one more
        record to read.
    """

    def __init__(
        self, log: RecordReader, bits: ImageInfo, staged: bool = True
    ):
        self._log = log
        self._bits = bits
        self._staged = staged
        self._zones = policy.zone_patterns(bits.properties)

    def at(self, site: str, sites: Iterable[str] = ()) -> Decision:
        """Return what holds for a site.

        :param sites: all that are known, if the answer is to name those that
            are not
        """
        found = policy.decide(
            self._bits.properties,
            self._bits.home,
            site,
            sites,
            self._zone(site),
            self.chosen,
        )
        if self._bits.refused and found.allowed and site != self._bits.home:
            found = Decision(
                False, True, f'{self._bits.refused}; comes when it is read'
            )
        if self._bits.by_default is not None:
            found = dataclasses.replace(
                found, why=f'{found.why} ({self._bits.by_default})'
            )
        if found.wanted and not found.share or not found.allowed:
            return found
        return prefetch.apply_request(found, self.requests.get(site))

    @functools.cached_property
    def chosen(self) -> ReplicaSet | None:
        """Which sites were chosen to hold the image; None: none have to be, or
        it is not decided yet."""
        return chosen_by(self._record) if self._bits.asks_for_copies else None

    @property
    def spread(self) -> ReplicaSet | None:
        """Which sites keep a share of the image each; None: it is not
        spread."""
        found = self.chosen
        if (
            found is None
            or self._bits.properties.get('geo_policy') != policy.SPREAD
            # Not so by what a decision for another policy left.
            or not 0 < found.each <= len(found.sites)
        ):
            return None
        return found

    @functools.cached_property
    def requests(self) -> Mapping[str, PrefetchRequest]:
        """The sites that are to have the image early, and until when."""
        return requests_in(self._record) if self._staged else {}

    @functools.cached_property
    def _record(self) -> Record | None:
        try:
            return self._log.get('placement', self._bits.image)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return None

    def copies_beside(self, site: str, sites: Collection[str]) -> int:
        """Return how many other sites must have the image before one may give
        up a copy that is not wanted there.

        :param sites: all that take part
        """
        properties = self._bits.properties
        if not self._bits.asks_for_copies or not self.is_in_zones(site):
            return 1  # it stands in for none of those that should be
        if self.chosen is None:
            return (
                policy.parse_replica_count(properties.get('geo_replicas')) or 1
            )
        return max(1, len({*self.chosen.sites}.intersection(sites)))

    def is_in_zones(self, site: str) -> bool:
        """Return True if ``geo_zones`` allows the image's data at a site."""
        return policy.is_in_zones(self._zones, site, self._zone(site))

    def check_upload(self, site: str) -> None:
        """Check that a site may accept new data for the image.

        :raises BitsElsewhere: the site is outside the image's ``geo_zones``
        """
        if not self.is_in_zones(site):
            raise errors.PlacementForbidden.to_all(
                f'the data of image {self._bits.image} may not be stored at '
                f'site {site}, which is outside geo_zones='
                f'{",".join(self._zones)}. Use a site in those zones, or '
                f'change the property'
            )

    def _zone(self, site: str) -> str:
        """Return a site's zone, if that matters."""
        if policy.is_in_zones(self._zones, site):
            return ''
        try:
            return zone_of(self._log.get('site', site))
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return ''  # what nobody can tell gives nobody an image

    def wanted_at(self, sites: Collection[str]) -> set[str]:
        """Return those of some sites that should hold the image's bits."""
        properties = self._bits.properties
        # No other policy wants it at a site that nobody named.
        named = (
            sites
            if properties.get('geo_policy') == 'everywhere'
            else {
                self._bits.home or '',
                *policy.parse_list(properties.get('geo_sites')),
                *(self.chosen.sites if self.chosen else ()),
                *self.requests,
            }
        )
        return {
            site
            for site in set(named).intersection(sites)
            if self.at(site).wanted
        }


def decide(
    log: RecordReader, bits: ImageInfo, site: str, staged: bool = True
) -> Decision:
    """Say whether a site should, and may, hold an image's bits now.

    :param staged: see ``Placement``; who asks only whether it may needs none
    """
    return Placement(log, bits, staged).at(site)
