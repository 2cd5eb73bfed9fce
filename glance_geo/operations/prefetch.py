# SPDX-License-Identifier: Apache-2.0
"""Creates and cancels prefetch requests.

A prefetch request makes a site download an image before users need it there.
Requests are stored in the image's placement record, which replicates to all
sites.
"""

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

# Maximum number of reasons that an error message lists.
_MAX_REASONS = 5


# -- selecting images and sites -------------------------------------------
def find_images(
    records: RecordReader,
    site: str,
    named: Iterable[str] = (),
    project: str | None = None,
    properties: Mapping[str, str] | None = None,
) -> list[Record]:
    """Return the records of the named images, and of those that match a
    filter.

    :param site: name of this site, for error messages
    :param named: image IDs or unique names
    :param project: filter by the owning project
    :param properties: filter by these property values; combined with
        ``project``
    :raises ConfigurationInvalid: a name is unknown or ambiguous, or no image
        matches the filter
    """
    by_name = {
        record.id: record
        for record in (find(records, id_or_name, site) for id_or_name in named)
    }
    if project is None and not properties:
        return list(by_name.values())
    required_properties = (properties or {}).items()
    by_filter = {
        record.id: record
        for record in records.list('image')
        if _matches(read_image_info(record), project, required_properties)
    }
    if not by_filter:
        criteria = [
            *([f'project {project}'] if project is not None else []),
            *(f'{name}={value}' for name, value in required_properties),
        ]
        raise errors.ConfigurationInvalid(
            f'no image has {" and ".join(criteria)} at site {site}'
        )
    return list({**by_name, **by_filter}.values())


def _matches(
    image_info: ImageInfo,
    project: str | None,
    required_properties: Set[tuple[str, str]],
) -> bool:
    return (
        not image_info.deleted
        and project in (None, image_info.owner)
        and required_properties <= image_info.properties.items()
    )


def find_sites(
    records: RecordReader, site: str, named: Iterable[str]
) -> list[str]:
    """Expand site names and patterns into a sorted list of member sites.

    A pattern matches a site's name or the name of its zone.

    :param site: name of this site
    :raises ConfigurationInvalid: a name matches no site, or this site was
        retired
    """
    zones = decisions.member_zones(records.list('site'))
    if site not in zones and records.get('site', site) is not None:
        raise errors.ConfigurationInvalid(
            f'site {site} was retired: run the command at an active site'
        )
    zones.setdefault(site, '')
    selected = set()
    for name in named:
        matches = (
            {name}
            if name in zones
            else {
                member
                for member, zone in zones.items()
                if policy.is_in_zones([name], member, zone)
            }
        )
        if not matches:
            raise errors.ConfigurationInvalid(
                f'no member site matches {name}; the members are: '
                f'{", ".join(sorted(zones))}'
            )
        selected |= matches
    return sorted(selected)


# -- requests -------------------------------------------------------------
class SkippedPrefetch(NamedTuple):
    """An image that could not be prefetched to a site, and the reason."""

    image: str
    site: str
    reason: str


def request_images(
    records: RecordWriter,
    images: Iterable[Record],
    sites: Collection[str],
    request: PrefetchRequest,
) -> list[SkippedPrefetch]:
    """Request that sites download images before users need them there.

    Safe to run again, also to change the deadline. An image that is not
    allowed at a site is skipped for that site only.

    :returns: the skipped pairs of image and site
    :raises ConfigurationInvalid: every pair was skipped
    """
    skipped: list[SkippedPrefetch] = []
    requested_any = False
    for image_info in map(read_image_info, images):
        excluded = list(_find_excluded(records, image_info, sites))
        skipped += excluded
        allowed = {*sites} - {skip.site for skip in excluded}
        if allowed:
            _write_request(records, image_info.image, sorted(allowed), request)
            requested_any = True
    if skipped and not requested_any:
        reasons = list(dict.fromkeys(skip.reason for skip in skipped))
        more = len(reasons) - _MAX_REASONS
        raise errors.ConfigurationInvalid(
            '; '.join(reasons[:_MAX_REASONS])
            + (f'; and {more} more' if more > 0 else '')
        )
    return skipped


def _find_excluded(
    records: RecordReader, image_info: ImageInfo, sites: Iterable[str]
) -> Iterator[SkippedPrefetch]:
    """Yield the sites to which an image cannot be prefetched, and why."""
    placement = Placement(records, image_info)
    for site in sites:
        decision = placement.at(site)
        if image_info.ready and not (image_info.locations or image_info.files):
            reason = (
                'is not in a store that other sites can read: copy it into '
                'such a store with the copy-image import method'
            )
        elif not decision.allowed:
            reason = f'is not allowed at site {site}: {decision.reason}'
        else:
            continue
        yield SkippedPrefetch(
            image_info.image, site, f'image {image_info.image} {reason}'
        )


def _write_request(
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
    """Cancel prefetch requests. Safe to run again.

    Data that was already downloaded stays cached until its space is needed.

    :param images: image IDs; None for all images
    :param sites: site names; None for all sites
    :returns: (image ID, site) of each cancelled request
    """
    cancelled: list[tuple[str, str]] = []

    def matching(placement: Record | None) -> list[str]:
        # Only an operator who names the image undoes the request of a drain.
        return sorted(
            site
            for site, request in decisions.prefetch_requests(placement).items()
            if (sites is None or site in sites)
            and (images is not None or not request.drained)
        )

    def change(present: Record | None) -> dict[str, Any] | None:
        return {
            PREFETCHES.field(s): REMOVED for s in matching(present)
        } or None

    for record in list(_placement_records(records, images)):
        if matching_sites := matching(record):
            records.update('placement', record.id, change)
            cancelled += ((record.id, site) for site in matching_sites)
    return cancelled


def list_requests(
    records: RecordReader, images: Iterable[str] | None
) -> Iterator[tuple[str, Mapping[str, PrefetchRequest]]]:
    """Yield (image ID, site -> request) for each image with prefetch requests.

    The permanent requests of drains are not included.

    :param images: image IDs to consider; None for all images
    """
    for record in _placement_records(records, images):
        requests = decisions.prefetch_requests(record).items()
        if listed := {site: r for site, r in requests if not r.drained}:
            yield record.id, listed


def _placement_records(
    records: RecordReader, images: Iterable[str] | None
) -> Iterable[Record]:
    if images is None:
        return records.list('placement')
    states = records.states([f'placement/{image}' for image in images])
    return (state for state in states if isinstance(state, Record))
