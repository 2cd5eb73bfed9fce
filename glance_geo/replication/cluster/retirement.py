# SPDX-License-Identifier: Apache-2.0
"""Retires a site, after checking that no writes or image data exist only
there.
"""

import contextlib
import dataclasses
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    has_active_user,
    read_image_info,
    read_stored_image,
)
from glance_geo.core.interfaces.records import RecordReader, SiteRecords
from glance_geo.core.records import (
    image_fields,
    replica_index,
    validation,
    vectors,
)
from glance_geo.core.records.record import REVOKED, Context, Record
from glance_geo.core.records.resolution import (
    UPLOADING_STATUSES,
    resolved_values,
)
from glance_geo.core.replicas.lookup import (
    ReplicaMap,
    has_enough_shards,
    live_reports,
    read_reports,
)
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import pruned_key
from glance_geo.core.user_messages import describe_name, shorten
from glance_geo.replication.cluster.membership import (
    nodes_at,
    retired,
    revocation_time,
)
from glance_geo.replication.cluster.trashed_data import (
    find_data,
    has_other_source,
)

LOG = logging.getLogger(__name__)

# Maximum number of images listed in an error message.
_NAMED = 20


@dataclasses.dataclass(frozen=True, order=True)
class SoleReplica:
    """An image whose data is known to exist at only one site: its ID, name and
    size in bytes.
    """

    image: str
    name: str | None
    size: int | None
    is_trashed: bool = False

    @classmethod
    def of(cls, image: ImageInfo) -> 'SoleReplica':
        """Describe an image."""
        return cls(image.image, image.name, image.size, image.trashed)


def record_lister(
    records: RecordReader, force: bool
) -> Callable[[str], Iterable[Record]]:
    """Return the function with which a removal lists the records of a kind.

    :param force: skip unreadable records, and accept an incomplete list. A
        lost site must be removable while its database node is missing too.
    """

    def list_available(kind: str) -> Iterable[Record]:
        try:
            return list(records.list_complete(kind))
        except errors.BackendUnavailable as error:
            LOG.warning(
                'Continuing with an incomplete list of %s records: %s',
                describe_name(kind),
                error,
            )
            return records.list(kind)

    return list_available if force else records.list_strict


def find_sole_replicas(
    records: RecordReader, site: str, skip_unreadable: bool = False
) -> list[SoleReplica]:
    """Return the images whose data would be lost by retiring a site.

    These are images at that site for which no other member site has a complete
    replica, and the other sites together have too few shards to cover all
    chunks. Images with an HTTP location are never lost.

    :param skip_unreadable: ignore unreadable records instead of failing
    :raises PeerRefused: a record is unreadable, so the result is unknown
    :raises BackendUnavailable: the result could be incomplete
    """
    try:
        return _find_sole_replicas(
            records, record_lister(records, skip_unreadable), site
        )
    except (errors.RecordCorrupt, errors.RecordTooNew) as error:
        raise errors.PeerRefused(
            f'cannot determine which images would be lost with site {site}: '
            f'{error}. If another site has that record, run "glance-geo '
            'audit" to restore it, or use --force to ignore the record'
        ) from error


def _find_sole_replicas(
    records: RecordReader,
    records_of: Callable[[str], Iterable[Record]],
    site: str,
) -> list[SoleReplica]:
    sites = list(records_of('site'))
    staying = [
        record for record in sites if record.id != site and not retired(record)
    ]
    leaving = [record for record in sites if record.id == site]
    members = {record.id for record in staying}
    images = [
        image_info
        for record in records_of('image')
        if (image_info := read_stored_image(records, record)).ready
        or image_info.trashed
        if not image_info.has_http_location
    ]
    replicas = ReplicaMap(records, images, records_of('holding'))
    nodes = nodes_at(staying)
    lost = []
    for image_info in images:
        if image_info.trashed:
            if _is_lost_from_trash(records, image_info, leaving, staying):
                lost.append(SoleReplica.of(image_info))
            continue
        is_at_site = bool(
            site in replicas.present_at(image_info.image)
            or any(own.site == site for own in image_info.site_local)
            or (
                image_info.home == site
                and (image_info.locations or image_info.files)
            )
        )
        holders = {own.site for own in image_info.site_local}.union(
            replicas.complete_at(image_info.image)
        )
        # A replica at a site that may not store the image does not count.
        elsewhere = any(
            not decisions.denial(records, image_info, holder)
            for holder in members & holders
        )
        if (
            is_at_site
            and not elsewhere
            and not has_enough_shards(
                records,
                image_info,
                (
                    entry.report
                    for entry in read_reports(records, image_info, nodes)
                ),
            )
        ):
            lost.append(SoleReplica.of(image_info))
    return sorted(lost, key=lambda copy: copy.image)


def _is_lost_from_trash(
    records: RecordReader,
    image_info: ImageInfo,
    leaving: Sequence[Record],
    staying: Sequence[Record],
) -> bool:
    """Return True if a deleted image can be restored only with some site."""

    def is_found(sites: Sequence[Record]) -> bool:
        found = find_data(records, image_info, sites)
        return bool(found.sources) or has_other_source(image_info, sites)

    deleters = decisions.deleting_edge_sites(records, image_info)
    reliable = [
        site
        for site in staying
        if site.id not in deleters
        and not decisions.denial(records, image_info, site.id)
    ]
    return (
        not is_found(reliable)
        and is_found([*reliable, *leaving])
        and not has_active_user(records, image_info)
    )


def describe_sole_replicas(lost: Sequence[SoleReplica]) -> str:
    """Return a sentence that lists the images that would be lost, to append to
    an error. Empty if there are none.
    """
    if not lost:
        return ''
    named = ', '.join(
        f'{copy.image} ({shorten(str(copy.name))})' for copy in lost[:_NAMED]
    )
    more = ', …' if len(lost) > _NAMED else ''
    text = f'. It has the only replica of {len(lost)} images: {named}{more}'
    if trashed := sum(copy.is_trashed for copy in lost):
        text += (
            f'. The trash has {trashed} of these images, and "glance-geo '
            'trash purge" deletes them permanently'
        )
    return text


def retire(
    records: SiteRecords,
    site: str,
    by: str,
    force: bool,
    has: Context | None = None,
) -> list[SoleReplica]:
    """Retire a site: remove it from the members, revoke its certificates,
    mark its replicas as removed and abort its unfinished uploads.

    :param by: name of this site
    :param force: proceed even if writes or image data exist only at that site
    :param has: the site's current version vector; None uses its last report
    :returns: the images whose data is lost with the site
    :raises PeerRefused: the site is unknown or is this site, or data would be
        lost without ``force``
    """
    local_vector = records.replication.vector()
    site_vector = records.rounds.reported_vector(site) if has is None else has
    if site == by:
        raise errors.PeerRefused(
            f'site {site} cannot retire itself: run the command at another '
            'site'
        )
    missing = incarnations_with_missing_writes(
        site, site_vector or {}, local_vector
    )
    if records.get('site', site) is None:
        raise errors.PeerRefused(
            f'cannot retire site {site}: it is unknown at site {by}; check '
            'the name with "glance-geo site list"'
        )
    lost = find_sole_replicas(records, site, force)
    if not force and (site_vector is None or missing):
        raise errors.PeerRefused(
            f'site {site} may have writes that have not been replicated to '
            f'site {by}'
            + (
                f' ({", ".join(missing)})'
                if missing
                else ' (its replication state is unknown)'
            )
            + '; reconnect the site and try again, or use --force to '
            'accept the loss of data that exists only there'
            + describe_sole_replicas(lost)
        )
    if lost and not force:
        raise errors.PeerRefused(
            f'retiring site {site} would lose image '
            f'data{describe_sole_replicas(lost)}'
            + '. First replicate them to another site '
            '(geo_policy=everywhere, or geo_sites) and copy data in its '
            'site-local stores to a store that all sites share, or use '
            '--force to accept the loss'
        )
    now_us = records.now_us()
    records.update(
        'site',
        site,
        lambda present: {'retired': {'by': by, 'at': now_us // 1_000_000}},
        extra={REVOKED: revocation_time(records, site)},
    )
    remove_replica_reports(records, 'site', site)
    _abort_uploads(records, site)
    return lost


def _abort_uploads(records: SiteRecords, site: str) -> None:
    """Return the images that a site was receiving to the status ``queued``.

    A completed upload that arrives later still wins the merge.
    """

    def change(record: Record | None) -> dict[str, Any] | None:
        if record is None or record.sealed:
            return None
        values, image = resolved_values(record), read_image_info(record)
        status = (values.get('data') or {}).get('status')
        if (
            image.home != site
            or status not in UPLOADING_STATUSES
            or image.deleted
            or image.locations
            or image.files
        ):
            return None
        return image_fields.image_changes(values, {'status': 'queued'})

    for record in records.list('image'):
        if change(record):
            # Only Glance can change a status in its own SQL tables.
            with contextlib.suppress(errors.ConfigurationInvalid):
                records.update('image', record.id, change)


def incarnations_with_missing_writes(
    site: str, wrote: Context, seen: Context
) -> list[str]:
    """Find out whether a site has writes that another site lacks.

    :param site: name of the site that made the writes
    :param wrote: the version vector of ``site``
    :param seen: the version vector of the site that may be missing writes
    :returns: the incarnations of ``site`` (the IDs under which it writes, used
        as version vector keys) that have writes missing from ``seen``
    """
    return [
        name
        for name, number in wrote.items()
        if name.startswith(f'{site}.')
        and name != pruned_key(site)  # every site has all pruned writes
        and vectors.gapless(seen.get(name, 0)) < vectors.gapless(number)
    ]


def release(records: SiteRecords, site: str, by: str, vector: object) -> None:
    """Retire a site at its own request, provided that no data would be lost.

    :param by: name of this site
    :param vector: the unvalidated version vector that the site sent
    :raises PeerRefused: writes or image data exist only at that site
    """
    retire(records, site, by, False, validation.parse_vector(vector))


def remove_replica_reports(records: SiteRecords, of: str, name: str) -> None:
    """Record that a site or node no longer stores any replicas.

    Nodes publish the replicas that they store in replicated metadata records.
    This function marks all such records of the site or node as removed, so
    that the replicas no longer count. It deletes no image data.

    :param of: ``'site'`` or ``'node'``, the kind of object in ``name``
    :param name: name of the site or node
    """
    for record in record_lister(records, force=True)('holding'):
        if _is_held_by(record, of, name):
            records.update('holding', record.id, _ended)


def _is_held_by(record: Record, of: str, name: str) -> bool:
    """Return True if a record reports replicas of the given site or node."""
    page = replica_index.read_page(record)
    if page is None:
        return any(
            (report.site if of == 'site' else report.node) == name
            for report in live_reports([record])
        )
    if of == 'site':
        return replica_index.site_of(page.owner) == name
    return page.owner.removesuffix(replica_index.IPFS_SUFFIX) == name


def _ended(present: Record | None) -> dict[str, Any] | None:
    """Return the change that empties a replica report or replica index
    page.
    """
    if replica_index.read_page(present) is not None:
        return {replica_index.FIELD: None}
    report = Replica.from_record(present)
    if not report or not report.total_chunks:
        return None
    return {'holding': report.as_removed().to_document()}
