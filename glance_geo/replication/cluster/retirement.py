# SPDX-License-Identifier: Apache-2.0
"""Retires a site, after checking that no writes or image data exist only
there.
"""

import collections
import contextlib
import dataclasses
import logging
from collections.abc import Callable, Iterable, Sequence, Set
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    has_active_user,
    read_image_info,
    read_stored_image,
)
from glance_geo.core.interfaces.records import RecordReader, SiteRecords
from glance_geo.core.records import image_fields, replica_index, vectors
from glance_geo.core.records.record import REVOKED, Context, Record
from glance_geo.core.records.resolution import (
    UPLOADING_STATUSES,
    resolved_values,
)
from glance_geo.core.replicas import lookup, safety
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import pruned_key, site_of
from glance_geo.core.user_messages import describe_name, shorten
from glance_geo.replication.cluster.membership import (
    leaving,
    nodes_at,
    nodes_of,
    retired,
    revocation_time,
)

LOG = logging.getLogger(__name__)

# Maximum number of images listed in an error message.
_NAMED = 20


@dataclasses.dataclass(frozen=True, order=True)
class SoleReplica:
    """An image that may be lost with a site or node: its ID, name and size in
    bytes.
    """

    image: str
    name: str | None
    size: int | None
    is_trashed: bool


def _record_lister(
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


def lasting_nodes(
    sites: Iterable[Record], reachable: Set[str] | None
) -> set[str]:
    """Return the nodes whose replicas make an image safe. A drained site does
    not count, because it may be switched off at any time.

    :param reachable: the nodes that have responded to a probe; None to trust
        the replica reports of all nodes, which must not justify a removal
    """
    nodes = nodes_at(s for s in sites if not (retired(s) or leaving(s)))
    return {node for node in nodes if reachable is None or node in reachable}


def keeping_sites(
    records: RecordReader, replicas: safety.ImageReplicas
) -> set[str]:
    """Return the sites that have data of an image, and will keep it. A site
    that may not store the image can evict it at any time.
    """
    info = replicas.image_info
    placement = decisions.Placement(records, info)
    sites = {
        *map(site_of, replicas.complete),
        *(report.site for report in replicas.partial),
        *(location.site for location in info.site_local),
    } - decisions.deleting_edge_sites(records, info)
    return {site for site in sites if not placement.denial(site)}


class RemovalCheck:
    """Finds the images that may be lost with a site or one of its nodes.

    :param sites: the records of all sites
    :param name: name of the site, or of the node
    :param reachable: as for ``lasting_nodes``
    """

    def __init__(
        self,
        records: RecordReader,
        sites: Sequence[Record],
        name: str,
        reachable: Set[str] | None,
    ):
        self._records = records
        self._site = site = site_of(name)
        record = next((each for each in sites if each.id == site), None)
        own: set[str] = {*nodes_of(record, site)}
        self._leaving = own if name == site else {name}
        self._remaining = collections.defaultdict[str, set[str]](set)
        members = nodes_at(each for each in sites if not retired(each))
        for node in {*members} - self._leaving:
            self._remaining[site_of(node)].add(node)
        # The removal of a node does not change the standing of its site.
        self._lasting = lasting_nodes(sites, reachable) | (
            own & (reachable or set())
        )

    def may_lose(self, replicas: safety.ImageReplicas) -> bool:
        """Return True if the removal may lose an image."""
        records, info = self._records, replicas.image_info
        if not (info.ready or info.trashed):
            return False
        others = self._remaining[self._site].union(
            *(self._remaining[s] for s in keeping_sites(records, replicas))
        )
        return safety.depends_on(
            replicas, self._leaving, others, self._lasting
        ) and not (info.trashed and has_active_user(records, info))


def find_sole_replicas(
    records: RecordReader,
    name: str,
    reachable: Set[str] | None,
    skip_unreadable: bool = False,
) -> list[SoleReplica]:
    """Return the images that may be lost with a site or node, sorted by ID.

    :param name: name of the site or node
    :param reachable: as for ``lasting_nodes``
    :param skip_unreadable: ignore unreadable records instead of failing
    :raises PeerRefused: a record is unreadable, so the result is unknown
    :raises BackendUnavailable: the result could be incomplete
    """
    read = _record_lister(records, skip_unreadable)
    try:
        sites = list(read('site'))
        removal = RemovalCheck(records, sites, name, reachable)
        images = [read_stored_image(records, each) for each in read('image')]
        reported = lookup.ReplicaMap(records, images, read('holding'))

        def replicas_of(info: ImageInfo) -> safety.ImageReplicas:
            if not info.trashed:
                return reported.replicas_of(info)
            nodes = nodes_at(sites)
            reports = lookup.reports_under_any_name(records, info, nodes)
            return lookup.replicas_of(records, info, reports)

        return sorted(
            SoleReplica(info.image, info.name, info.size, info.trashed)
            for info in images
            if removal.may_lose(replicas_of(info))
        )
    except errors.UNREADABLE_RECORD as error:
        raise errors.PeerRefused(
            f'cannot determine which images would be lost with {name}: '
            f'{error}. If another site has that record, run "glance-geo '
            'audit" to restore it, or use --force to ignore the record'
        ) from error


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
    text += '. Replicas at unreachable nodes and draining sites do not count'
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
    reachable: Set[str] = frozenset(),
) -> list[SoleReplica]:
    """Retire a site: remove it from the members, revoke its certificates,
    mark its replicas as removed and abort its unfinished uploads.

    :param by: name of this site
    :param force: proceed even if writes or image data exist only at that site
    :param has: the site's current version vector; None uses its last report
    :param reachable: the nodes that have responded to a probe
    :returns: the images whose data may be lost with the site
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
    lost = find_sole_replicas(records, site, reachable, force)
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


def remove_replica_reports(records: SiteRecords, of: str, name: str) -> None:
    """Record that a site or node no longer stores any replicas.

    Nodes publish the replicas that they store in replicated metadata records.
    This function marks all such records of the site or node as removed, so
    that the replicas no longer count. It deletes no image data.

    :param of: ``'site'`` or ``'node'``, the kind of object in ``name``
    :param name: name of the site or node
    """
    for record in _record_lister(records, force=True)('holding'):
        if _is_held_by(record, of, name):
            records.update('holding', record.id, _ended)


def _is_held_by(record: Record, of: str, name: str) -> bool:
    """Return True if a record reports replicas of the given site or node."""
    page = replica_index.read_page(record)
    if page is None:
        return any(
            (report.site if of == 'site' else report.node) == name
            for report in lookup.live_reports([record])
        )
    if of == 'site':
        return site_of(page.owner) == name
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
