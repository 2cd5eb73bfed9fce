# SPDX-License-Identifier: Apache-2.0
"""Places of images (P9)."""

import dataclasses
from collections.abc import (
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
    Set,
)

from glance_geo.core import decisions, errors, replicas
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.progress import PULL_STATES, Progress, State
from glance_geo.core.images.replica_reports import (
    ReplicaReport,
    is_complete_replica,
    is_healthy,
)
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.records import codec
from glance_geo.core.records.record import Record
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.replicas.replica_status import Place


@dataclasses.dataclass(frozen=True)
class ImageSummary:
    """An image that has bits, in a line.

    :ivar size: in bytes
    :ivar complete_at: the sites that have all of it
    :ivar missing_at: those that want it and have not
    :ivar policy: None: whoever asks may not read it
    :ivar at_risk: it has fewer than two copies, or than ``geo_replicas``
    """

    id: str
    name: str | None
    size: int | None
    home: str | None
    policy: str | None
    complete_at: tuple[str, ...]
    missing_at: tuple[str, ...]
    at_risk: bool


def find(records: RecordReader, wanted: str, site: str) -> Record:
    """Return the image that has an id, or alone has a name.

    :raises ConfigurationInvalid: none has, or several
    """
    record = records.get('image', wanted)
    if record is not None and not read_image_info(record).deleted:
        return record
    named = [
        each
        for each in records.list('image')
        if not read_image_info(each).deleted
        and read_image_info(each).name == wanted
    ]
    if len(named) == 1:
        return named[0]
    if named:
        raise errors.ConfigurationInvalid(
            f'{len(named)} images have the name {wanted}; say which: '
            + ', '.join(sorted(each.id for each in named))
        )
    raise errors.ConfigurationInvalid(f'no image {wanted} at site {site}')


def places_of(
    records: RecordReader,
    image: Record,
    known: Iterable[str],
    live: Iterable[Mapping[str, object]] = (),
) -> list[Place]:
    """Return at which sites an image is, how far, and why.

    :param known: sites that may have no record yet
    :param live: holdings as they are at this moment, if somebody told
    """
    bits = read_image_info(image)
    nodes = replica_status.members(
        records, {*known, *filter(None, [bits.home])}
    )
    return list(replica_status.of_image(records, bits, nodes, map(dict, live)))


@dataclasses.dataclass(frozen=True)
class Whereabouts:
    """Places of an image, as its sites reported them and as this node's agent
    knows them now.

    :ivar image: its id
    :ivar away: the sites that can't be reached: what they told is old
    :ivar unread: parts of its record that a later release wrote
    :ivar silent: why the agent tells nothing, if so
    :ivar missing: which copies it lacks; None: none, or the agent does not
        tell
    """

    image: str
    places: Sequence[Place]
    away: Set[str]
    unread: Sequence[str]
    silent: str | None
    missing: str | None = None


def where(
    records: RecordReader,
    agent: AgentCalls,
    wanted: str,
    site: str,
    known: Iterable[str],
) -> Whereabouts:
    """Return where an image is.

    :param wanted: its id, or its name where one image has it
    :param site: this one
    :param known: sites that may have no record yet
    :raises ConfigurationInvalid: no image is meant, or several are
    """
    return whereabouts(records, agent, find(records, wanted, site), known)


def whereabouts(
    records: RecordReader,
    agent: AgentCalls,
    record: Record,
    known: Iterable[str],
) -> Whereabouts:
    """Return where the image of a record is; see ``where``."""
    live, away, silent, missing = [], set(), None, None
    try:
        said = agent.call('/holdings', {'image': record.id})
        live, away = said['holdings'], {*said.get('away', ())}
        missing = said.get('missing')
    except errors.Unreachable as error:
        silent = str(error)
    return Whereabouts(
        record.id,
        places_of(records, record, known, live),
        away,
        codec.unknown_parts(record),
        silent,
        missing,
    )


def watch(
    look: Callable[[], Whereabouts], wait: Callable[[], object]
) -> Iterator[tuple[Whereabouts, Sequence[Place]]]:
    """Yield where an image is, again and again, and the places where something
    changed that is worth a line: the state, a whole hundredth, or why it
    fails.

    Ends when the image is whole wherever placement wants it, and nobody reads
    what is not there.

    :param look: returns where it is now
    :param wait: called between two looks
    """
    told: dict[object, object] = {}
    while True:
        found = look()
        now = {
            (each.name, each.store): _worth_a_line(each.progress)
            for each in found.places
        }
        yield (
            found,
            [
                each
                for each in found.places
                if told.get((each.name, each.store))
                != now[each.name, each.store]
            ],
        )
        if is_settled(found.places):
            return
        told = dict(now)
        wait()


def _worth_a_line(found: Progress) -> tuple[object, ...]:
    """Return what of a progress is news where it is not as before."""
    if found.state is State.PULLING or (
        found.state is State.PARTIAL and found.is_transferring
    ):
        return found.state, int(found.percent)
    # Sites are asked in any order.
    return found.state, *sorted((found.error or '').split('; '))


def is_settled(found: Sequence[Place]) -> bool:
    """Say whether an image is wherever it is wanted, and nothing moves."""
    return any(
        each.progress.state in (State.COMPLETE, State.SHARD) for each in found
    ) and not any(
        each.progress.state in PULL_STATES or each.progress.is_transferring
        for each in found
    )


@dataclasses.dataclass(frozen=True)
class Selection:
    """Which images a list is to have: those that meet all conditions.

    :ivar missing: a site wants them, and lacks them
    :ivar site: they are whole there; with ``missing``, they are missing there
    """

    missing: bool = False
    site: str | None = None
    policy: str | None = None
    at_risk: bool = False

    def has(self, image: ImageSummary) -> bool:
        sites = image.missing_at if self.missing else image.complete_at
        return (
            (bool(sites) or not self.missing)
            and self.site in (None, *sites)
            and self.policy in (None, image.policy)
            and (image.at_risk or not self.at_risk)
        )


class Summarizer:
    """Sums up images, by the sites that take part when it is made.

    :param known: sites that may have no record yet
    :ivar sites: those that take part -> their nodes
    """

    def __init__(self, records: RecordReader, known: Iterable[str]):
        self._records = records
        self.sites = replica_status.members(records, known)
        self._gone = membership.retired_sites(records.list('site'))

    def one(self, image: Record) -> ImageSummary | None:
        """Return one image, and read no other; None: it has no bits."""
        bits = read_image_info(image)
        if not _has_bits(bits):
            return None
        return self._summary(
            bits, self._holders(bits, is_complete_replica), True
        )

    def all(self) -> Iterator[ImageSummary]:
        """Yield the images that have bits."""
        whole = replica_status.complete_at(self._records)
        # Few have any, and each would be one more read.
        staged = {
            record.id
            for record in self._records.list('placement')
            if decisions.prefetch_requests(record)
        }
        for bits in map(read_image_info, self._records.list('image')):
            if _has_bits(bits):
                here = whole.get(bits.image, frozenset[str]()) - self._gone
                yield self._summary(bits, here, bits.image in staged)

    def _holders(
        self, bits: ImageInfo, counts: Callable[[ReplicaReport], bool]
    ) -> set[str]:
        nodes = [node for its in self.sites.values() for node in its]
        return {
            told.report['site']
            for told in replicas.read_reports(self._records, bits, nodes)
            if counts(told.report)
        }

    def _summary(
        self, bits: ImageInfo, here: Set[str], staged: bool
    ) -> ImageSummary:
        whole = {*here, *(each.site for each in bits.site_local)} - self._gone
        count, name = len(whole), bits.properties.get('geo_policy')
        placement = decisions.Placement(self._records, bits, staged)
        if name == policy.SPREAD and (spread := placement.spread):
            good = self._holders(bits, is_healthy)
            count = max(
                count, spread.chunk_replicas - len({*spread.sites} - good)
            )
            here = here | {site for site in good if placement.at(site).shard}
        return ImageSummary(
            bits.image,
            bits.name,
            bits.size,
            bits.home,
            name or policy.DEFAULT_POLICY,
            tuple(sorted(whole)),
            tuple(
                replica_status.missing_at(
                    self._records, bits, here, self.sites, staged
                )
            ),
            bits.ready and count < _safe_copies(bits),
        )


def _has_bits(bits: ImageInfo) -> bool:
    return not bits.deleted and bool(
        bits.manifests or bits.files or bits.site_local
    )


def _safe_copies(bits: ImageInfo) -> int:
    asked = (
        bits.properties.get('geo_replicas') if bits.needs_replica_set else None
    )
    return max(policy.DEFAULT_REPLICAS, policy.parse_replica_count(asked) or 0)


_ALL = Selection()


def summaries(
    records: RecordReader, known: Iterable[str], wanted: Selection = _ALL
) -> Iterator[ImageSummary]:
    """Return the images that have bits.

    :param known: sites that may have no record yet
    :raises ConfigurationInvalid: the selection's site does not take part
    """
    summarizer = Summarizer(records, known)
    if wanted.site is not None and wanted.site not in summarizer.sites:
        raise errors.ConfigurationInvalid(
            f'no site {wanted.site} takes part; there are '
            f'{", ".join(sorted(summarizer.sites))}'
        )
    return filter(wanted.has, summarizer.all())
