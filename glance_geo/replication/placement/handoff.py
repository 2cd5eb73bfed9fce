# SPDX-License-Identifier: Apache-2.0
"""Finding other sites for the images of one that leaves."""

import logging
import math
import time
import zlib
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
    Set,
)
from typing import NoReturn

from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.progress import State
from glance_geo.core.images.replica_reports import (
    ReplicaReport,
    fill_mode,
    is_complete_replica,
    is_healthy,
)
from glance_geo.core.interfaces.chunks import ChunkCounts
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records.resolution import (
    UPLOADING_STATUSES,
    resolved_values,
)
from glance_geo.replication.replicas.leases import Copy
from glance_geo.replication.replicas.shards import spread
from glance_geo.replication.sync import home
from glance_geo.replication.sync.peer_sync import PeerSync

LOG = logging.getLogger(__name__)

# For so long a site is not asked again to take what did not fit there.
_FULL_SECONDS = 600.0
# How many of the nearest sites share what has to go somewhere.
_NEAREST = 4
# Glance does not notice that the process of an upload or an import has died.
# It uses the same period to break the lock of an import.
_ABANDONED_UPLOAD_SECONDS = 3600
_NOBODY = 'no other site can be reached'


class Stuck(Exception):
    """An operator has to decide about an image."""


class Waits(Exception):
    """An image is on its way to another site."""


class Heirs:
    """Other sites that keep what this one has.

    :param syncs: the exchange with each peer
    :param written: called when records changed here
    :param ask_shares: has all sites that keep shares of an image promise to
        keep theirs; raises BitsUnavailable if one does not
    :ivar leaving: the sites that are about to leave: nobody relies on them
    """

    def __init__(
        self,
        site: str,
        log: SiteRecords,
        store: ChunkCounts,
        syncs: Mapping[str, PeerSync],
        written: Callable[[], None],
        ask_shares: Callable[[ImageInfo, bytes, ReplicaSet], object],
    ):
        self._site = site
        self._log = log
        self._store = store
        self._syncs = syncs
        self._written = written
        self._ask_shares = ask_shares
        # (Image, manifest) -> by which decision all promised their shares.
        self._promised: dict[tuple[str, bytes], ReplicaSet] = {}
        self.leaving: Collection[str] = ()
        # Image -> site -> until when it counts as full for that.
        self._full: dict[str, dict[str, float]] = {}

    def forget(self) -> None:
        """Ask for all promises again, the next time."""
        self._promised.clear()

    def near(self) -> list[PeerSync]:
        """Return the sites that answer and stay, the nearest first."""
        leaving = self.leaving
        return sorted(
            (
                sync
                for site, sync in self._syncs.items()
                if sync.reachable and not sync.retired and site not in leaving
            ),
            key=lambda sync: (sync.distance or math.inf, sync.peer.site),
        )

    def hand_on(
        self, bits: ImageInfo, held: Sequence[ReplicaReport], members: Set[str]
    ) -> list[Copy]:
        """Return if an image can do without this site; else do what can be
        done for that now. May be repeated.

        :param held: what the sites that take part hold of it
        :param members: those that stay, without this one
        :returns: what this site has whole of it: another node has to promise
            to keep each
        :raises Waits, Stuck: not yet; the text says why
        """
        if not bits.ready:
            self._give_home(bits)
            return []
        if bits.has_http_location:
            return []
        found = spread(self._log, bits)
        if found is not None:
            self._check_shares(bits, found, held)
            return []
        others = [
            holding
            for holding in held
            if holding['site'] in members and bits.matches_report(holding)
        ]
        whole = [holding for holding in others if is_complete_replica(holding)]
        copies = []
        for manifest in bits.manifests:
            if not self._is_whole_here(bits, manifest, held):
                continue
            nodes = frozenset(
                holding['node']
                for holding in whole
                if holding['manifest'] == manifest.hex()
            )
            if not nodes:
                self._find_heir(bits, others, members)
            copies.append(Copy(bits.image, manifest, nodes))
        if (
            whole
            and bits.manifests
            or any(own.site in members for own in bits.site_local)
        ):
            return copies
        if not (bits.locations or bits.files):
            raise Stuck(
                f'it is only in a store of site {self._site} that others can '
                f'not read: copy it into one that all sites share'
            )
        if self._site not in (
            having := {
                holding['site']
                for holding in held
                if bits.matches_report(holding)
                and is_complete_replica(holding)
            }
        ):
            if having:
                # That one is about to leave, and sees to it itself.
                return copies
            raise Stuck(
                'only a part of it is here, and no other site has all of it'
            )
        # A pin is kept where placement wants it, and promised to nobody.
        # Nor does it stay where somebody wants it for some days alone.
        wanted = Placement(
            self._log, bits, include_prefetch=False
        ).required_at(members)
        if not wanted.intersection(holding['site'] for holding in whole):
            self._find_heir(bits, others, members)
        return copies

    def _check_shares(
        self, bits: ImageInfo, found: ReplicaSet, held: Sequence[ReplicaReport]
    ) -> None:
        """Return if other sites keep all of an image that is spread.

        :raises Waits, BitsUnavailable: not yet
        """
        if self._site in found.sites:
            raise Waits('other sites are to be chosen for its parts')
        have = {its['site'] for its in held if is_healthy(its)}
        if coming := sorted({*found.sites} - have):
            raise Waits(f'its parts are on their way to {", ".join(coming)}')
        # What they told may be of the decision before, or about to go.
        for manifest in bits.manifests:
            if self._promised.get((bits.image, manifest)) != found:
                self._ask_shares(bits, manifest, found)
                self._promised[bits.image, manifest] = found

    def _is_whole_here(
        self, bits: ImageInfo, manifest: bytes, held: Iterable[ReplicaReport]
    ) -> bool:
        """Say whether a node of this site has all of an image's data."""
        holder = self._store.find_image_id(bits.names, manifest)
        if holder is not None:
            here, total, _ = (
                self._store.cached_count(holder, manifest)
                or self._store.view([holder], manifest).chunk_counts()
            )
            if here == total > 0:
                return True
        return any(
            holding['site'] == self._site
            and holding['manifest'] == manifest.hex()
            and is_complete_replica(holding)
            for holding in held
        )

    def _give_home(self, bits: ImageInfo) -> None:
        """Let another site take the upload of an image without data."""
        record = self._log.get('image', bits.image)
        values = {} if record is None else resolved_values(record)
        state = (values.get('data') or {}).get('status')
        if state == 'uploading':
            raise Stuck(
                'its data is staged here and has not been imported: import '
                'the image or delete it'
            )
        if state in UPLOADING_STATUSES:
            age = time.time() - (values.get('updated_at') or 0) / 1e6
            if age > _ABANDONED_UPLOAD_SECONDS:
                raise Stuck(
                    f'it has been {state} for over an hour: delete the image, '
                    f'or drain again when its upload has finished'
                )
            raise Waits(f'its upload here is not over: it is {state}')
        if state != 'queued' or values.get('home') != self._site:
            return
        heirs = self.near()
        if not heirs:
            raise Waits(_NOBODY)
        home.hand_over(self._log, self._site, bits.image, heirs[0].peer.site)
        self._written()

    def _find_heir(
        self,
        bits: ImageInfo,
        others: Sequence[ReplicaReport],
        members: Set[str],
    ) -> NoReturn:
        """Have another site want an image that only this one has.

        :param others: what they hold of it
        :raises Waits: one does, and has not all of it yet
        :raises Stuck: there is none that may, or that has room
        """
        placement = Placement(self._log, bits, include_prefetch=False)
        wanted = placement.required_at(members)
        full = self._full_for(bits.image, others, wanted)
        near = [sync.peer.site for sync in self.near()]
        if coming := sorted((wanted - full).intersection(near)):
            raise Waits(f'it is on its way to site {", ".join(coming)}')
        may_go = {site for site in members if placement.at(site).allowed}
        if not members:
            raise Stuck('no other site takes part')
        if not may_go:
            raise Stuck(
                f'{placement.at("").reason}: give it another geo_policy, or name '
                f'another site in geo_sites'
            )
        if full.issuperset(may_go):
            raise Stuck(f'it does not fit at site {", ".join(sorted(full))}')
        heirs = [site for site in near if site in may_go - full][:_NEAREST]
        if not heirs:
            raise Waits(_NOBODY)
        # The nearest ones share what there is.
        heir = heirs[zlib.crc32(bits.image.encode()) % len(heirs)]
        self._log.update('image', bits.image, lambda present: {'home': heir})
        LOG.info('Image %s: site %s is its home now', bits.image, heir)
        self._written()
        raise Waits(f'it is on its way to site {heir}')

    def _full_for(
        self, image: str, others: Sequence[ReplicaReport], wanted: Set[str]
    ) -> set[str]:
        """Return the sites where an image does not fit. One that does not
        want it any more says nothing of it: what it said is remembered."""
        now = time.monotonic()
        said = {
            holding['site']
            for holding in others
            if (holding.get('pull') or {}).get('state') == State.DOES_NOT_FIT
            and not fill_mode(holding)  # others would go for what is wanted
        }
        until = self._full.setdefault(image, {})
        until.update(dict.fromkeys(said, now + _FULL_SECONDS))
        return said | {
            site
            for site, ends in until.items()
            if ends > now and site not in wanted
        }
