# SPDX-License-Identifier: Apache-2.0
"""Reports which sites store an image, and how far its replication is.

The status combines the replicated reports of all sites with live data from
this node's agent.
"""

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Sequence, Set

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.records import codec
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import lookup, safety
from glance_geo.core.replicas.model import (
    PULL_STATES,
    Replica,
    ReplicaState,
    decode_reports,
)
from glance_geo.core.replicas.progress import Progress
from glance_geo.core.topology import site_of
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.replicas.replica_status import ReplicaStatus
from glance_geo.replication.rpc import local_messages
from glance_geo.replication.rpc.messages import Empty


@dataclasses.dataclass(frozen=True)
class ImageSummary:
    """The replication status of one image, as a row of an image list.

    :ivar size: image size in bytes
    :ivar complete_at: sites that have a complete replica
    :ivar missing_at: sites that require a replica and do not have one
    :ivar policy: placement policy
    :ivar at_risk: the image has fewer than two reachable replicas, or fewer
        than its ``geo_replicas`` property requires; None if that is unknown
    """

    id: str
    name: str | None
    size: int | None
    home: str | None
    policy: str
    complete_at: tuple[str, ...]
    missing_at: tuple[str, ...]
    at_risk: bool | None


def find(records: RecordReader, id_or_name: str, site: str) -> Record:
    """Return the record of the image with the given ID or unique name.

    :param site: name of this site, for the error message
    :raises ConfigurationInvalid: no image matches, or several have that name
    """
    record = records.get('image', id_or_name)
    if record is not None and not read_image_info(record).deleted:
        return record
    matches = [
        image
        for image in records.list('image')
        if not read_image_info(image).deleted
        and read_image_info(image).name == id_or_name
    ]
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise errors.ConfigurationInvalid(
            f'{len(matches)} images have the name {id_or_name}; specify one '
            'by its ID: ' + ', '.join(sorted(image.id for image in matches))
        )
    raise errors.ConfigurationInvalid(
        f'no image {id_or_name} at site {site}: check the name or ID with '
        '"glance-geo image list"'
    )


def list_replicas(
    records: RecordReader,
    image: Record,
    configured_sites: Iterable[str],
    live: Iterable[Replica] = (),
) -> list[ReplicaStatus]:
    """Return an image's placement and download progress at each site.

    :param configured_sites: sites from the configuration, which are listed
        even if they have no metadata record yet
    :param live: up-to-date progress reports of the replicas from this node's
        agent, if available; they supplement the reports in the metadata
    """
    image_info = read_image_info(image)
    nodes = replica_status.members(
        records, {*configured_sites, *filter(None, [image_info.home])}
    )
    return list(replica_status.list_replicas(records, image_info, nodes, live))


@dataclasses.dataclass(frozen=True)
class ImageReplicationStatus:
    """The replication status of one image at all sites.

    :ivar image: image ID
    :ivar replicas: placement and download progress at each site
    :ivar unreachable_sites: sites whose reported status may be out of date
    :ivar unknown_parts: parts of the image's record that a newer release wrote
    :ivar agent_error: why this node's agent supplied no live data; None if it
        did
    :ivar missing: description of the missing replicas; None if there are none,
        or if the agent did not answer
    """

    image: str
    replicas: Sequence[ReplicaStatus]
    unreachable_sites: Set[str]
    unknown_parts: Sequence[str]
    agent_error: str | None
    missing: str | None = None


def find_status(
    records: RecordReader,
    agent: AgentCalls,
    id_or_name: str,
    site: str,
    configured_sites: Iterable[str],
) -> ImageReplicationStatus:
    """Look up an image by ID or name, and return its replication status.

    :param site: name of this site
    :param configured_sites: sites that count as members even without a record
    :raises ConfigurationInvalid: no image matches, or several have that name
    """
    return get_status(
        records, agent, find(records, id_or_name, site), configured_sites
    )


def get_status(
    records: RecordReader,
    agent: AgentCalls,
    record: Record,
    configured_sites: Iterable[str],
) -> ImageReplicationStatus:
    """Return the state of an image's replica at every site.

    The agent supplies live download progress. If the agent is unreachable, the
    result is based on the progress that the nodes last stored in the metadata.

    :param record: the image's metadata record
    :param configured_sites: sites from the configuration, which count as
        cluster members even if they have no metadata record yet
    """
    live, unreachable_sites, agent_error, missing = [], set(), None, None
    try:
        response = local_messages.REPLICA_PROGRESS.call(
            agent, local_messages.ImageQuery(record.id)
        )
        live, unreachable_sites = (
            decode_reports(response.reports),
            set(response.away),
        )
        missing = response.missing
    except errors.Unreachable as error:
        agent_error = str(error)
    return ImageReplicationStatus(
        record.id,
        list_replicas(records, record, configured_sites, live),
        unreachable_sites,
        codec.unknown_parts(record),
        agent_error,
        missing,
    )


def watch(
    poll: Callable[[], ImageReplicationStatus], wait: Callable[[], object]
) -> Iterator[tuple[ImageReplicationStatus, Sequence[ReplicaStatus]]]:
    """Poll an image's replication status until it has converged.

    Each iteration yields the status, and the replicas whose state, integer
    percentage or error changed. Polling ends when all required replicas are
    complete and no transfer is active.

    :param poll: returns the current status
    :param wait: called between two polls
    """
    previous: dict[object, object] = {}
    while True:
        status = poll()
        current = {
            (replica.name, replica.store): _make_change_key(replica.progress)
            for replica in status.replicas
        }
        yield (
            status,
            [
                replica
                for replica in status.replicas
                if previous.get((replica.name, replica.store))
                != current[replica.name, replica.store]
            ],
        )
        if is_converged(status.replicas):
            return
        previous = dict(current)
        wait()


def _make_change_key(progress: Progress) -> tuple[object, ...]:
    """Return the parts of a replica's progress whose change should be
    displayed.
    """
    if progress.state is ReplicaState.PULLING or (
        progress.state is ReplicaState.PARTIAL and progress.is_transferring
    ):
        return progress.state, int(progress.percent)
    # Sites are contacted in any order, so the order of errors is irrelevant.
    return progress.state, *sorted((progress.error or '').split('; '))


def is_converged(statuses: Sequence[ReplicaStatus]) -> bool:
    """Return True if an image has a replica and no download is pending or
    active.
    """
    return any(
        replica.progress.state in (ReplicaState.COMPLETE, ReplicaState.SHARD)
        for replica in statuses
    ) and not any(
        replica.progress.state in PULL_STATES
        or replica.progress.is_transferring
        for replica in statuses
    )


@dataclasses.dataclass(frozen=True)
class ImageFilter:
    """A filter for an image list; an image must meet all conditions.

    :ivar missing: only images that are missing at a site that requires them
    :ivar site: only images that are complete at this site; with ``missing``,
        only images that are missing there
    :ivar policy: only images with this placement policy
    :ivar at_risk: only images that may have too few replicas
    :ivar ids: only images with one of these IDs
    """

    missing: bool = False
    site: str | None = None
    policy: str | None = None
    at_risk: bool = False
    ids: Set[str] | None = None

    def matches(self, image: ImageSummary) -> bool:
        """Return True if an image meets all conditions of the filter."""
        sites = image.missing_at if self.missing else image.complete_at
        return (
            (bool(sites) or not self.missing)
            and self.site in (None, *sites)
            and self.policy in (None, image.policy)
            and (image.at_risk is not False or not self.at_risk)
            and (self.ids is None or image.id in self.ids)
        )


class _ImageSummarizer:
    """Builds replication summaries of images.

    The list of member sites is read once, when the object is created.

    :param configured_sites: sites that count as members even without a record
    :param reachable: the nodes that respond; empty if that is unknown
    :ivar sites: member site -> its nodes
    """

    def __init__(
        self,
        records: RecordReader,
        configured_sites: Iterable[str],
        reachable: Set[str],
    ):
        self._records = records
        self.sites = replica_status.members(records, configured_sites)
        self._site_records = list(records.list('site'))
        self._retired = membership.retired_sites(self._site_records)
        self._is_probed = bool(reachable)
        self._lasting = retirement.lasting_nodes(
            self._site_records, reachable or None
        )

    def summarize_all(self) -> Iterator[ImageSummary]:
        """Yield the replication summary of every image that has data."""
        records = self._records
        images = [
            *filter(_has_data, map(read_image_info, records.list('image')))
        ]
        reported = lookup.ReplicaMap(records, images, records.list('holding'))
        # Few images have prefetch requests, so one listing saves a read per
        # image.
        prefetched = {
            record.id
            for record in self._records.list('placement')
            if decisions.prefetch_requests(record)
        }
        for image_info in images:
            yield self._summary(
                reported.replicas_of(image_info, is_advisory=True),
                image_info.image in prefetched,
            )

    def _summary(
        self, replicas: safety.ImageReplicas, is_prefetched: bool
    ) -> ImageSummary:
        image_info = replicas.image_info
        sites = set(map(site_of, replicas.complete))
        complete_at = {
            *sites,
            *(location.site for location in image_info.site_local),
        } - self._retired
        if replicas.shard_sets:
            placement = decisions.Placement(
                self._records, image_info, is_prefetched, is_advisory=True
            )
            sites |= {
                report.site
                for report in replicas.partial
                if report.shard_layout and placement.at(report.site).shard
            }
        return ImageSummary(
            image_info.image,
            image_info.name,
            image_info.size,
            decisions.current_home(image_info.home, self._site_records)
            if image_info.home in self._retired
            else image_info.home,
            image_info.properties.get('geo_policy') or policy.DEFAULT_POLICY,
            tuple(sorted(complete_at)),
            tuple(
                replica_status.missing_at(
                    self._records, image_info, sites, self.sites, is_prefetched
                )
            ),
            image_info.ready and self._is_at_risk(replicas),
        )

    def _is_at_risk(self, replicas: safety.ImageReplicas) -> bool | None:
        sites = retirement.keeping_sites(self._records, replicas)
        nodes = {node for site in sites for node in self.sites.get(site, ())}
        copies = safety.find_sources(replicas, self._lasting & nodes).copies
        if copies < _min_safe_replicas(replicas.image_info):
            return True
        return False if self._is_probed else None


def _has_data(image_info: ImageInfo) -> bool:
    return not image_info.deleted and bool(
        image_info.manifests or image_info.files or image_info.site_local
    )


def _min_safe_replicas(image_info: ImageInfo) -> int:
    requested = (
        image_info.properties.get('geo_replicas')
        if image_info.needs_replica_set
        else None
    )
    return max(
        policy.DEFAULT_REPLICAS, policy.parse_replica_count(requested) or 0
    )


def find_unavailable(agent: AgentCalls) -> set[str]:
    """Return the IDs of the active images without a reachable replica.

    :raises AgentUnavailable: the agent does not respond
    """
    return set(local_messages.UNAVAILABLE.call(agent, Empty()))


_ALL = ImageFilter()


def list_summaries(
    records: RecordReader,
    configured_sites: Iterable[str],
    image_filter: ImageFilter = _ALL,
    reachable: Set[str] = frozenset(),
) -> Iterator[ImageSummary]:
    """Return the replication summaries of the images that match a filter.

    Deleted images and images without data are omitted.

    :param configured_sites: sites that count as members even without a record
    :param reachable: the nodes that respond; empty if that is unknown
    :raises ConfigurationInvalid: the filter names a site that is not a member
    """
    summarizer = _ImageSummarizer(records, configured_sites, reachable)
    if (
        image_filter.site is not None
        and image_filter.site not in summarizer.sites
    ):
        raise errors.ConfigurationInvalid(
            f'site {image_filter.site} is not a member; the members are: '
            f'{", ".join(sorted(summarizer.sites))}'
        )
    return filter(image_filter.matches, summarizer.summarize_all())
