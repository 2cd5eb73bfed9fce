# SPDX-License-Identifier: Apache-2.0
"""Where an image is, and how far (P9): as this site's records have it."""

import dataclasses
import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping

from glance_geo.core import replicas
from glance_geo.core.decisions import Placement
from glance_geo.core.images import progress, replica_reports
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.progress import Progress, State
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership


@dataclasses.dataclass(frozen=True)
class Place:
    """An image at one node, in one store.

    :ivar node: None: the store is of no single node
    :ivar is_one_of_several: the site has other nodes
    :ivar placement: ``required``, ``allowed`` or ``excluded`` there; ``site-local``: in
        a store that other sites can not read
    :ivar why: one sentence for the operator
    :ivar holding: what the node told, if anything
    :ivar told: when, in microseconds since 1970
    """

    site: str
    store: str | None
    progress: Progress
    placement: str
    why: str
    node: NodeName | None = None
    is_one_of_several: bool = False
    holding: ReplicaReport | None = None
    told: int | None = None

    @property
    def name(self) -> str:
        """The site, or which of its nodes."""
        return (self.is_one_of_several and self.node) or self.site


def members(
    log: RecordReader, known: Iterable[str]
) -> dict[str, Collection[NodeName]]:
    """Return site -> nodes of those that take part.

    What a site had that was retired is no more to be had.

    :param known: sites that may have no record yet
    """
    nodes: dict[str, Collection[NodeName]] = {
        site: membership.nodes_of(None, site) for site in known
    }
    records = list(log.list('site'))
    for record in records:
        nodes[record.id] = membership.nodes_of(record, record.id)
    for site in membership.retired_sites(records):
        nodes.pop(site, None)
    return nodes


def of_image(
    log: RecordReader,
    bits: ImageInfo,
    nodes: Mapping[str, Collection[NodeName]],
    live: Iterable[ReplicaReport] = (),
) -> Iterator[Place]:
    """Yield the places of an image, node by node.

    :param nodes: site -> nodes of those that take part
    :param live: holdings as they are at this moment, if somebody told
    """
    found, placement = _told(log, bits, nodes), Placement(log, bits)
    for holding in sorted(live, key=lambda its: its['here']):
        key = holding['node'], _store_of(bits, holding)
        found[key] = holding, found.get(key, (None, None))[1]
    own = {each.site for each in bits.site_local}
    for each in bits.site_local:
        if each.site in nodes:
            yield Place(
                each.site,
                each.store,
                Progress(State.COMPLETE, bits.size or 0, bits.size),
                'site-local',
                f'in a store of site {each.site} alone: other sites can not '
                f'read it there',
            )
    stores = sorted({each.store for each in (*bits.locations, *bits.files)})
    for site in sorted(nodes):
        for node, store in itertools.product(sorted(nodes[site]), stores):
            place = _place(
                bits,
                placement.at(site, nodes),
                site,
                store,
                *found.get((node, store), ()),
            )
            yield dataclasses.replace(
                place, node=node, is_one_of_several=len(nodes[site]) > 1
            )
    if not stores:
        for site in sorted(nodes.keys() - own):
            yield _place(bits, placement.at(site, nodes), site, None)


def _place(
    bits: ImageInfo,
    decision: policy.Decision,
    site: str,
    store: str | None,
    holding: ReplicaReport | None = None,
    told: int | None = None,
) -> Place:
    # What a node told before placement wanted it there counts no more.
    fill = (
        replica_reports.fill_mode(holding)
        if holding and not decision.required
        else None
    )
    return Place(
        site,
        store,
        progress.compute_progress(
            bits.size,
            decision,
            bits.ready and store is not None,
            holding,
            told,
        ),
        decision.verdict,
        policy.fill_reason(fill) if fill else decision.reason,
        holding=holding,
        told=told,
    )


def _told(
    log: RecordReader,
    bits: ImageInfo,
    nodes: Mapping[str, Collection[NodeName]],
) -> dict[tuple[str, str | None], tuple[ReplicaReport, int | None]]:
    """Return (node, store) -> what it told, and when."""
    return {
        (told.report['node'], _store_of(bits, told.report)): (
            told.report,
            told.at,
        )
        for told in replicas.read_reports(
            log, bits, itertools.chain.from_iterable(nodes.values())
        )
    }


def _store_of(bits: ImageInfo, holding: ReplicaReport) -> str | None:
    """Return the store whose bits of an image a holding is of."""
    for each in bits.files:
        if holding.get('cid') == each.cid and holding['store'] == each.store:
            return each.store
    return next(
        (
            each.store
            for each in bits.locations
            if holding['manifest'] == each.manifest.hex()
        ),
        None,
    )


def complete_at(log: RecordReader) -> dict[str, frozenset[str]]:
    """Return image -> the sites that have all of it."""
    return replicas.ReplicaMap(
        log,
        map(read_image_info, log.list('image')),
        log.list('holding'),
        counts=lambda holding: True,
    ).complete_sites()


def missing_at(
    log: RecordReader,
    bits: ImageInfo,
    whole: Collection[str],
    sites: Collection[str],
    staged: bool = True,
) -> list[str]:
    """Return the sites that want an image and have not all of it.

    :param sites: that take part
    :param staged: see ``Placement``
    """
    if not bits.ready or not (bits.locations or bits.files):
        return []
    wanted = Placement(log, bits, staged).required_at(sites)
    return sorted(wanted - set(whole))
