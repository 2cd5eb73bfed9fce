# SPDX-License-Identifier: Apache-2.0
"""Retiring a site, and what is lost with it: what it alone has."""

import dataclasses
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import live_reports, read_image_info
from glance_geo.core.images.replica_reports import as_removed, shorten
from glance_geo.core.interfaces.records import RecordReader, SiteRecords
from glance_geo.core.records import replica_index, validation, vectors
from glance_geo.core.records.record import REVOKED, Context, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import (
    ReplicaMap,
    has_enough_shards,
    read_reports,
)
from glance_geo.core.topology import pruned_key
from glance_geo.replication.cluster.membership import nodes_at, retired

# How many images a refusal names.
_NAMED = 20


@dataclasses.dataclass(frozen=True, order=True)
class OnlyCopy:
    """An image whose bits a single site has, as far as is known."""

    image: str
    name: str | None
    size: int | None


def only_copies(
    log: RecordReader, site: str, gives_up: bool = False
) -> list[OnlyCopy]:
    """Return the images whose bits are lost with a site.

    Those that no other site that takes part is known to hold whole, nor
    several in parts. What a site outside serves (``http``) is not lost.

    :param gives_up: leave out what can't be read
    :raises PeerRefused: of a record that can't be read it is not known
    """
    try:
        return _only_copies(
            log, log.list if gives_up else log.list_strict, site
        )
    except (errors.RecordCorrupt, errors.RecordTooNew) as error:
        raise errors.PeerRefused(
            f'what is lost with site {site} is not known: {error}. If '
            f'another site has that record, "glance-geo audit" brings it; '
            f'or give up what it may tell with --force'
        ) from error


def _only_copies(
    log: RecordReader, records_of: Callable[[str], Iterable[Record]], site: str
) -> list[OnlyCopy]:
    staying = [
        record
        for record in records_of('site')
        if record.id != site and not retired(record)
    ]
    members = {record.id for record in staying}
    images = [
        bits
        for bits in map(read_image_info, records_of('image'))
        if bits.ready and not bits.has_http_location
    ]
    copies = ReplicaMap(log, images, records_of('holding'))
    nodes = nodes_at(staying)
    found = []
    for bits in images:
        there = bool(
            site in copies.present_at(bits.image)
            or any(own.site == site for own in bits.site_local)
            or (bits.home == site and (bits.locations or bits.files))
        )
        elsewhere = not members.isdisjoint(
            copies.complete_at(bits.image)
        ) or any(own.site in members for own in bits.site_local)
        if (
            there
            and not elsewhere
            and not has_enough_shards(
                log,
                bits,
                (told.report for told in read_reports(log, bits, nodes)),
            )
        ):
            found.append(OnlyCopy(bits.image, bits.name, bits.size))
    return sorted(found, key=lambda copy: copy.image)


def also_holds(lost: Sequence[OnlyCopy]) -> str:
    """Return, for the end of a refusal, what a site alone holds."""
    if not lost:
        return ''
    named = ', '.join(
        f'{copy.image} ({shorten(str(copy.name))})' for copy in lost[:_NAMED]
    )
    more = ', …' if len(lost) > _NAMED else ''
    return f'. It alone holds {len(lost)} images: {named}{more}'


def retire(
    log: SiteRecords,
    site: str,
    by: str,
    force: bool,
    has: Context | None = None,
) -> list[OnlyCopy]:
    """Release a site from all that waits for it; its holdings end.

    :param force: also when it may have writes, or has bits, that are nowhere
        else
    :param has: its vector, if it was asked; None: as far as is known
    :returns: the images whose bits are lost with it
    :raises PeerRefused: the text says what is missing
    """
    mine = log.vector()
    theirs = log.reported_vector(site) if has is None else has
    if site == by:
        raise errors.PeerRefused(
            f'site {site} can not retire itself: do it at another one'
        )
    behind = lacking(site, theirs or {}, mine)
    if log.get('site', site) is None:
        raise errors.PeerRefused(f'no site {site} is known here')
    lost = only_copies(log, site, force)
    if not force and (theirs is None or behind):
        raise errors.PeerRefused(
            f'site {site} may have writes that are not at site {by}'
            + (
                f' ({", ".join(behind)})'
                if behind
                else ' (nothing is known of what it has)'
            )
            + '; bring its link up and try again, or give up what it alone '
            'has with --force' + also_holds(lost)
        )
    if lost and not force:
        raise errors.PeerRefused(
            f'site {site} has what no other site has{also_holds(lost)}'
            + '. Have them held elsewhere first (geo_policy=everywhere, or '
            'geo_sites), copy what is in its own stores into a store that '
            'all sites share, or give them up with --force'
        )
    now_us = time.time_ns() // 1000
    log.update(
        'site',
        site,
        lambda present: {'retired': {'by': by, 'at': now_us // 1_000_000}},
        extra={REVOKED: now_us},
    )
    end_holdings(log, 'site', site)
    return lost


def lacking(site: str, wrote: Context, seen: Context) -> list[str]:
    """Return the incarnations of a site of which somebody lacks writes.

    :param wrote: the site's vector
    :param seen: that of whoever may lack some
    """
    return [
        name
        for name, number in wrote.items()
        if name.startswith(f'{site}.')
        and name != pruned_key(site)  # all had that whole
        and vectors.gapless(seen.get(name, 0)) < vectors.gapless(number)
    ]


def release(log: SiteRecords, site: str, by: str, vector: object) -> None:
    """Retire a site that asks for it, where nothing is lost with it.

    :param vector: what it has
    :raises PeerRefused: the text says what is missing here
    """
    retire(log, site, by, False, validation.parse_vector(vector))


def end_holdings(log: SiteRecords, of: str, name: str) -> None:
    """Write that nothing is at a site, or a node, any more.

    :param of: ``site``, or ``node``
    """
    for record in log.list('holding'):
        if _is_held_by(record, of, name):
            log.update('holding', record.id, _ended)


def _is_held_by(record: Record, of: str, name: str) -> bool:
    """Say whether a record tells what a site holds, or a node."""
    page = replica_index.read_page(record)
    if page is None:
        return any(holding[of] == name for holding in live_reports([record]))
    if of == 'site':
        return replica_index.site_of(page.owner) == name
    return page.owner.removesuffix(replica_index.IPFS_SUFFIX) == name


def _ended(present: Record | None) -> dict[str, Any] | None:
    """Change a holding, or a page, to that of a node which has nothing."""
    if replica_index.read_page(present) is not None:
        return {replica_index.FIELD: None}
    holding = resolved_values(present).get('holding') if present else None
    if not holding or not holding['total']:
        return None
    return {'holding': as_removed(holding)}
