# SPDX-License-Identifier: Apache-2.0
"""Taking in a bundle that another site made for this one.

The bits come first, and the records then: so no image is listed here before it
can be read, and the agent finds all of it instead of fetching it by a link.
What the bundle says is believed as far as a peer is that sends the same.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

from glance_geo.core import decisions, errors, units
from glance_geo.core.images.image_info import chunk_project, read_image_info
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.records import codec
from glance_geo.core.records.record import Context, Record, includes
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import incarnation_site
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import bundle_files
from glance_geo.operations.bundle_chunks import Bits, Image
from glance_geo.operations.bundle_files import Bundle, Carried
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.signing import Signer
from glance_geo.replication.replicas.chunk_backend import ARRIVED
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import claim_verification, ingest
from glance_geo.replication.sync.attestations import Latest
from glance_geo.replication.sync.pull import pull
from glance_geo.store.chunks.chunkstore import ChunkStore

# Images that are looked at, or that an agent is told of, at a time.
_TOGETHER = 1000


@dataclasses.dataclass(frozen=True)
class Node:
    """The node that takes a bundle in.

    :ivar site_wide: whether all projects of the site share chunks
    """

    site: str
    records: RecordStore
    store: ChunkStore
    site_wide: bool = False


@dataclasses.dataclass(frozen=True)
class Taken:
    """What came of a bundle, or would.

    :ivar maker: the site that made it
    :ivar images: ids of those that are whole here now
    :ivar refused: id of an image -> why its bits were not taken
    :ivar incomplete: ids of those that lack something: it comes by a link
    :ivar records: how many changed here
    :ivar stored_bytes: of chunks that were not here
    :ivar damaged: what is wrong with files of the bundle
    :ivar full: why the chunk store took no more; '' if it did
    :ivar behind: why this site does not write now; '' if it does
    """

    maker: str
    made: str
    images: Sequence[str]
    refused: Mapping[str, str]
    incomplete: Sequence[str] = ()
    records: int = 0
    stored_bytes: int = 0
    damaged: Sequence[str] = ()
    full: str = ''
    behind: str = ''


@dataclasses.dataclass(frozen=True)
class Opened:
    """A bundle that this site may take.

    :ivar maker: the site that made it
    :ivar records: None: the engine brings them
    """

    folder: Path
    bundle: Bundle
    maker: str
    records: IO[bytes] | None


def opened(
    folder: Path,
    node: Node,
    signer: Signer,
    check: Callable[[Certificate], object],
) -> Opened:
    """Return the bundle in a folder.

    :param check: raises PeerRefused or SiteRetired where a site is not let in
    :raises BundleInvalid: there is none for this site that is whole
    :raises PeerRefused, SiteRetired: nobody made it who takes part
    :raises SiteBehind: this site's metadata is an older copy
    """
    bundle, its = bundle_files.read(folder, signer)
    check(its)
    if bundle.site != node.site:
        raise errors.BundleInvalid(
            f'{folder} is for site {bundle.site}, and this is {node.site}'
        )
    if node.records.stale_reason:
        # Another site has to tell what was deleted since, and forgotten.
        raise errors.SiteStale(
            f'the metadata of site {node.site} is an older copy '
            f'({node.records.stale_reason}): take the bundle when it has synced in, '
            f'or after "glance-geo site resume", if no other site answers'
        )
    return Opened(
        folder,
        bundle,
        its.site,
        bundle_files.read_records(folder, bundle.records)
        if bundle.records
        else None,
    )


# -- what the records will say ------------------------------------------------
class _Records:
    """The records of a bundle, as a peer that is pulled from has them."""

    def __init__(self, found: Opened, mine: Context):
        bundle = found.bundle
        self.site = found.maker
        self._file = found.records
        self._mine = Vector(mine)
        # It lacks what this site was taken to have. Of whose writes some are
        # missing here, it can't say that all are here now.
        short = {
            incarnation_site(name)
            for name, number in bundle.base.items()
            if number > self._mine.get(name, 0)
        }
        self.last = framing.pack(
            {
                name: number
                for name, number in bundle.vector.items()
                if incarnation_site(name) not in short
            }
        )

    @contextlib.contextmanager
    def records(
        self,
        vector: dict[str, int],
        bootstrap: bool | str = False,
        **going_on: Any,
    ) -> Iterator[_Records]:
        """Give all records, like ``PeerClient.records``."""
        yield self

    def __iter__(self) -> Iterator[bytes]:
        """Yield what a peer would send now: nothing that was here. An old
        bundle would bring back what all sites have forgotten since."""
        for frame in bundle_files.records(self._file) if self._file else ():
            try:
                found = codec.decode_frame(frame)
            except (errors.RecordCorrupt, errors.RecordTooNew):
                yield frame  # it is set aside
                continue
            if (
                isinstance(found, Record)
                and not found.is_marker
                and includes(self._mine, found.seen)
            ):
                continue
            yield frame


def _of_images(
    bundle: Bundle, came: Iterable[bytes], site: str
) -> Mapping[str, list[bytes]]:
    """Return the encoded records on which a bundle's images rest, by their
    keys."""
    found: dict[str, list[bytes]] = {f'site/{site}': []}
    for each in bundle.images:
        found.update((key, []) for key in _keys(each))
    for frame in came:
        with contextlib.suppress(
            errors.RecordCorrupt, errors.RecordTooNew, errors.RecordInvalid
        ):
            record = codec.decode_frame(frame)
            if isinstance(record, Record) and record.key in found:
                ingest.validate(record)
                found[record.key].append(frame)
    return found


def _keys(image: Carried) -> tuple[str, str]:
    return f'image/{image.image}', f'placement/{image.image}'


def _preview(
    node: Node, images: Iterable[Carried], came: Mapping[str, list[bytes]]
) -> RecordStore:
    """Return the records on which some images rest, as they will be once the
    bundle is taken in."""
    keys = [f'site/{node.site}', *itertools.chain(*map(_keys, images))]
    found = RecordStore(MemoryBackend(), node.site)
    for record in node.records.states(keys):
        if isinstance(record, Record):
            found.merge(record)
    for frame in itertools.chain(*(came[key] for key in keys)):
        record = codec.decode_frame(frame)
        assert isinstance(record, Record)
        with contextlib.suppress(errors.RecordInvalid):
            found.merge(record)
    return found


def _choose(
    node: Node, images: Iterable[Carried], records: RecordStore
) -> tuple[list[Image], dict[str, str]]:
    """Return the images whose bits may be here, and why others may not."""
    chosen, refused = [], {}
    for each in images:
        try:
            record = records.get('image', each.image)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            refused[each.image] = str(error)
            continue
        bits = None if record is None else read_image_info(record)
        if bits is None or each.manifest not in bits.manifests:
            refused[each.image] = 'it was deleted, or has other data now'
            continue
        decision = decisions.decide(records, bits, node.site)
        if not decision.allowed:
            refused[each.image] = f'it may not be here: {decision.reason}'
            continue
        chosen.append(
            Image(
                each,
                bits.location_image_id,
                chunk_project(bits, node.site_wide),
                node.store.find_image_id(bits.names, each.manifest) is None,
            )
        )
    return chosen, refused


def _prepare(
    found: Opened, node: Node
) -> tuple[_Records, list[Image], dict[str, str]]:
    """Return the records of a bundle, and the images as ``_choose`` does."""
    source = _Records(found, node.records.vector())
    images = found.bundle.images
    came = _of_images(found.bundle, source, node.site)
    chosen: list[Image] = []
    refused: dict[str, str] = {}
    for start in range(0, len(images), _TOGETHER):
        # All records at once would take ten times as much memory.
        some = images[start : start + _TOGETHER]
        its, others = _choose(node, some, _preview(node, some, came))
        chosen += its
        refused |= others
    return source, chosen, refused


# -- taking it in -------------------------------------------------------------
def planned(found: Opened, node: Node) -> Taken:
    """Return what would be taken of a bundle; changes nothing here."""
    _, chosen, refused = _prepare(found, node)
    return Taken(
        found.maker,
        units.moment(found.bundle.made),
        [each.id for each in chosen],
        refused,
    )


def take(
    found: Opened,
    node: Node,
    agent: AgentCalls | None = None,
    progress: ProgressReporter = ignore_progress,
    in_bytes: ProgressReporter = ignore_progress,
) -> Taken:
    """Take a bundle in. May run beside everything else, and be repeated: it
    goes on where it was.

    :param agent: of this node, which tells others what is here, and asks them
        whether the bundle is right about them
    :raises PeerMisbehaved: no site sends such records; no bits stay for them
    """
    source, chosen, refused = _prepare(found, node)
    bits = Bits(found.folder, found.bundle, node.store, in_bytes)
    full, changed = '', 0
    try:
        missing = bits.take(chosen, refused)
    except errors.StoreFull as error:
        # The records may have what frees some room: deletions.
        full = str(error)
        missing = {
            each.key
            for each in chosen
            if node.store.cached_count(*each.key) is None
        }
    try:
        if found.records and not node.records.replicates:
            changed = _pull(node.records, source, agent, progress)
    finally:
        kept = _keep_listed(node, chosen, refused)
    if agent is not None:
        _tell(agent, kept)
    return Taken(
        found.maker,
        units.moment(found.bundle.made),
        [each.id for each in kept if each.key not in missing],
        refused,
        [each.id for each in kept if each.key in missing],
        changed,
        bits.stored_bytes,
        bits.damaged,
        full,
        node.records.stale_reason,
    )


def _pull(
    records: RecordStore,
    source: _Records,
    agent: AgentCalls | None,
    progress: ProgressReporter,
) -> int:
    """Take the records in; return how many changed here."""
    done = 0

    def ask(site: str) -> Latest | None:
        # Of a site that can be reached nobody else is believed.
        return (
            None if agent is None else claim_verification.ask_by(agent, site)
        )

    def step() -> None:
        nonlocal done
        done += 1
        progress('records', done, None)

    changed = pull(records, source, progress=step, ask=ask)
    progress('records', done, done)
    records.changed()
    return changed


def _keep_listed(
    node: Node, images: Iterable[Image], refused: dict[str, str]
) -> list[Image]:
    """Return the images that are kept. Nothing would ever free the bits of one
    whose record was not taken."""
    kept = []
    for each in images:
        if each.id in refused:
            continue
        if each.fresh and not _is_listed(node.records, each):
            node.store.drop_replica(*each.key)
            refused[each.id] = 'its record was not taken'
        else:
            kept.append(each)
    return kept


def _tell(agent: AgentCalls, images: Sequence[Image]) -> None:
    """Have the node's agent see what came without it."""
    for start in range(0, len(images), _TOGETHER):
        its = images[start : start + _TOGETHER]
        # One that does not run looks at all that is here when it starts.
        with contextlib.suppress(errors.GeoError):
            agent.call(
                ARRIVED,
                {'images': [[each.id, each.carried.manifest] for each in its]},
            )


def _is_listed(records: RecordStore, image: Image) -> bool:
    try:
        return any(
            image.carried.manifest in read_image_info(record).manifests
            for record in records.images_of(image.read_as)
        )
    except (errors.RecordCorrupt, errors.RecordTooNew):
        return True  # what it lists is not known
