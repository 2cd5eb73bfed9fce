# SPDX-License-Identifier: Apache-2.0
"""Having images brought to sites before somebody asks for them there."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from typing import Any, NamedTuple

from glance_geo.core import decisions, errors
from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.interfaces.records import RecordReader, RecordWriter
from glance_geo.core.placement import policy, prefetch
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.operations.images import find

# An error names so many of many things.
_NAMED = 5


# -- what is meant --------------------------------------------------------
def find_images(
    records: RecordReader,
    site: str,
    named: Iterable[str] = (),
    project: str | None = None,
    properties: Mapping[str, str] | None = None,
) -> list[Record]:
    """Return the images that have an id, or alone a name; and those of a
    project, or with some properties, or both.

    :param site: this one
    :raises ConfigurationInvalid: there is none of a name, or none at all
    """
    found = {
        record.id: record
        for record in (find(records, each, site) for each in named)
    }
    if project is None and not properties:
        return list(found.values())
    wanted = (properties or {}).items()
    some = {
        record.id: record
        for record in records.list('image')
        if _is_among(read_image_info(record), project, wanted)
    }
    if not some:
        said = [
            *([f'project {project}'] if project is not None else []),
            *(f'{name}={value}' for name, value in wanted),
        ]
        raise errors.ConfigurationInvalid(
            f'no image has {" and ".join(said)} at site {site}'
        )
    return list({**found, **some}.values())


def _is_among(
    bits: ImageInfo, project: str | None, wanted: Set[tuple[str, str]]
) -> bool:
    return (
        not bits.deleted
        and project in (None, bits.owner)
        and wanted <= bits.properties.items()
    )


def find_sites(
    records: RecordReader, site: str, named: Iterable[str]
) -> list[str]:
    """Return the sites that have a name, or that a pattern fits: their own
    name, or that of their zone.

    :param site: this one
    :raises ConfigurationInvalid: there is none, or this one was retired
    """
    zones = decisions.member_zones(records.list('site'))
    if site not in zones and records.get('site', site) is not None:
        raise errors.ConfigurationInvalid(
            f'site {site} was retired: ask at one that takes part'
        )
    zones.setdefault(site, '')
    found = set()
    for name in named:
        its = (
            {name}
            if name in zones
            else {
                each
                for each, zone in zones.items()
                if policy.is_in_zones([name], each, zone)
            }
        )
        if not its:
            raise errors.ConfigurationInvalid(
                f'no site {name} takes part; there are '
                f'{", ".join(sorted(zones))}'
            )
        found |= its
    return sorted(found)


# -- asking ---------------------------------------------------------------
class Skipped(NamedTuple):
    """An image that cannot be requested at a site."""

    image: str
    site: str
    reason: str


def stage(
    records: RecordWriter,
    images: Iterable[Record],
    sites: Collection[str],
    request: PrefetchRequest,
) -> list[Skipped]:
    """Request images at sites. Safe to run again, also to change the time.

    An image that may not be at a site is skipped for that site alone.

    :returns: the skipped pairs of image and site
    :raises ConfigurationInvalid: every pair was skipped
    """
    skipped: list[Skipped] = []
    requested_any = False
    for bits in map(read_image_info, images):
        refused = list(_forbidden(records, bits, sites))
        skipped += refused
        allowed = {*sites} - {each.site for each in refused}
        if allowed:
            _ask(records, bits.image, sorted(allowed), request)
            requested_any = True
    if skipped and not requested_any:
        reasons = list(dict.fromkeys(each.reason for each in skipped))
        more = len(reasons) - _NAMED
        raise errors.ConfigurationInvalid(
            '; '.join(reasons[:_NAMED])
            + (f'; and {more} more' if more > 0 else '')
        )
    return skipped


def _forbidden(
    records: RecordReader, bits: ImageInfo, sites: Iterable[str]
) -> Iterator[Skipped]:
    placement = Placement(records, bits)
    for site in sites:
        decision = placement.at(site)
        if bits.ready and not (bits.locations or bits.files):
            reason = (
                'is in no store that other sites can read: copy it into one '
                '(copy-image)'
            )
        elif not decision.allowed:
            reason = f'may not be at site {site}: {decision.reason}'
        else:
            continue
        yield Skipped(bits.image, site, f'image {bits.image} {reason}')


def _ask(
    records: RecordWriter,
    image: str,
    sites: Iterable[str],
    request: PrefetchRequest,
) -> None:
    def change(present: Record | None) -> dict[str, Any] | None:
        before = decisions.prefetch_requests(present)
        return {
            PREFETCHES.field(site): prefetch.to_document(request)
            for site in sites
            if request.replaces(before.get(site))
        } or None

    records.update('placement', image, change)


def cancel(
    records: RecordWriter,
    images: Iterable[str] | None = None,
    sites: Collection[str] | None = None,
) -> list[tuple[str, str]]:
    """End requests. What came stays until its room is needed. May be repeated.

    :param images: of which; None: of all
    :param sites: at which; None: at all
    :returns: (image, site) of each that was there
    """
    ended: list[tuple[str, str]] = []

    def change(present: Record | None) -> dict[str, Any] | None:
        its = [
            site
            for site in decisions.prefetch_requests(present)
            if sites is None or site in sites
        ]
        return {PREFETCHES.field(site): REMOVED for site in its} or None

    for image, requests in list(requested(records, images)):
        its = [site for site in requests if sites is None or site in sites]
        if its:
            records.update('placement', image, change)
            ended += ((image, site) for site in sorted(its))
    return ended


def requested(
    records: RecordReader, images: Iterable[str] | None
) -> Iterator[tuple[str, Mapping[str, PrefetchRequest]]]:
    """Yield the images for which something is asked, and what.

    :param images: only of these; None: of all
    """
    found = (
        records.list('placement')
        if images is None
        else records.states([f'placement/{image}' for image in images])
    )
    for record in found:
        if isinstance(record, Record):
            requests = decisions.prefetch_requests(record)
            if requests:
                yield record.id, requests
