# SPDX-License-Identifier: Apache-2.0
"""Holds the number of good copies against what placement asks for.

A copy that was damaged comes again, and another site is chosen for one that
is gone, without anybody asking: ``chunks`` and ``deciding`` do that. Here is
found out what still lacks copies, since when, and why. Sites that are silent
for long, and those that bring nothing, are given up.

The site that decides about an image watches it.
"""

import collections
import dataclasses
import itertools
import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from glance_geo.core import errors, units
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.placement import policy
from glance_geo.core.records.record import Record
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.dead_sites import AbsentSites
from glance_geo.replication.placement.coordinator import Coordinator
from glance_geo.replication.placement.under_replication import (
    Missing,
    Nodes,
    missing,
)
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

# Nobody waits for it: what is told in between is looked at together.
_LOOK_SECONDS = 60.0
# Looks take so long at a time, and at most a tenth of the time.
_AT_ONCE_SECONDS = 0.5
_PART = 10
# A site that says that it gets on has so many times as long for one image.
_SLOWEST = 7
# What lacks copies for less long may be on its way.
_LONG_SECONDS = 3600
# How much of a long list is told.
_TOLD = 100


def _now() -> int:
    return time.time_ns() // 1000


class CopyKeeper(Holder):
    """Watches the copies of the images that one site decides about. Safe for
    several threads.

    :param absent: which sites have been silent for long
    :param absence_changed: told which those are, when they are others
    :param give_up: told (image, site) where a site has brought nothing of all
        that it lacks for as long as one may be silent
    """

    def __init__(
        self,
        coordinator: Coordinator,
        absent: AbsentSites,
        absence_changed: Callable[[Collection[str]], None],
        give_up: Callable[[str, str], None],
    ):
        self._coordinator = coordinator
        self._log = coordinator.log
        self._absent = absent
        self._absence_changed = absence_changed
        self._give_up = give_up
        # Image -> home, of all that several sites should have.
        self._watched: dict[str, str | None] = {}
        # What is looked at again comes last.
        self._due = collections.OrderedDict[str, None]()
        # All nodes, and the absent sites, as they were last.
        self._sites: tuple[frozenset[str], frozenset[str]] | None = None
        self._missing: dict[str, Missing] = {}
        # Site -> since when it lacks something, and brought nothing; since
        # when it has not brought all of an image.
        self._idle: dict[str, tuple[float, float]] = {}
        self.worker = Worker('replicas', self._run)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.worker]

    # -- news -------------------------------------------------------------
    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        properties = bits.properties
        if (
            properties.get('geo_policy') in policy.MULTI_SITE_POLICIES
            and not bits.deleted
        ):
            self._watched[bits.image] = bits.home
            self._due[bits.image] = None
        else:
            self._watched.pop(bits.image, None)
            self._missing.pop(bits.image, None)

    def holding_changed(self, holding: ReplicaReport | None) -> None:
        image = (holding or {}).get('image')
        if image in self._watched:
            self._due[str(image)] = None

    # -- the work ---------------------------------------------------------
    def _run(self) -> float:
        if not self._coordinator.may_act:
            self._missing.clear()
            self._sites = None
            return _LOOK_SECONDS
        if not self._watched:
            return _LOOK_SECONDS
        began = time.monotonic()
        self.once()
        took = time.monotonic() - began
        return max(_PART * took, 0.0 if self._due else _LOOK_SECONDS)

    def once(self) -> None:
        """Look at what is due, as far as time allows. May be repeated."""
        nodes = self._nodes()
        absent = self._absent.look(nodes.keys())
        # A node may leave, and its site stay.
        sites = (
            frozenset(itertools.chain.from_iterable(nodes.values())),
            frozenset[str](absent),
        )
        if sites != self._sites:
            if sites[1] != (self._sites or ((), frozenset()))[1]:
                self._absence_changed(sites[1])
            self._sites = sites
            self._due.update(dict.fromkeys(self._watched))
        silent = self._coordinator.silent(nodes)
        ends = time.monotonic() + _AT_ONCE_SECONDS
        while self._due and time.monotonic() < ends:
            # First: what is told meanwhile is due again.
            image, _ = self._due.popitem(last=False)
            found = self._look(image, nodes, silent, absent)
            self._note(image, found)
        self._judge(absent)

    def _nodes(self) -> Nodes:
        return {
            site: membership.nodes_of(record, site)
            for site, record in self._coordinator.sites().items()
        }

    def _placed(self, image: str) -> ImageInfo | None:
        """Return an image that should have copies now; None: it need not."""
        try:
            record = self._log.get('image', image)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return None  # said where it was found; it holds up no other
        bits = None if record is None else read_image_info(record)
        return (
            bits
            if bits is not None
            and image in self._watched
            and bits.ready
            and (bits.manifests or bits.files)
            else None
        )

    def _look(
        self,
        image: str,
        nodes: Nodes,
        silent: Collection[str],
        absent: Mapping[str, float],
    ) -> Missing | None:
        """Return what an image lacks; None: nothing, or another site watches
        it."""
        home = self._watched.get(image)
        if not self._coordinator.sees_to(image, home, nodes, silent):
            return None
        bits = self._placed(image)
        if bits is None:
            return None
        return missing(self._log, bits, nodes, absent, _now())

    def _note(self, image: str, found: Missing | None) -> None:
        before = self._missing.get(image)
        for site, here in before.sites.items() if before else ():
            if found is None or site not in found.sites:
                self._idle.pop(site, None)  # it has brought it
            elif found.sites[site] > here and site in self._idle:
                self._idle[site] = time.monotonic(), self._idle[site][1]
        if found is None:
            self._missing.pop(image, None)
            return
        if before is not None:
            found = dataclasses.replace(
                found, since=min(before.since, found.since)
            )
        self._missing[image] = found

    def _judge(self, absent: Mapping[str, float]) -> None:
        """Give up the sites that bring nothing."""
        now, lacks = time.monotonic(), dict[str, list[str]]()
        own = self._coordinator.site
        for image, its in dict(self._missing).items():
            for site in its.sites:
                # Where nobody has it, it is no fault of theirs.
                if its.copies and site not in absent and site != own:
                    lacks.setdefault(site, []).append(image)
        self._idle = {site: self._idle.get(site, (now, now)) for site in lacks}
        patience = self._absent.patience
        for site, images in lacks.items():
            idle, unfinished = (now - since for since in self._idle[site])
            if not patience or (
                idle < patience and unfinished < _SLOWEST * patience
            ):
                continue
            LOG.warning(
                'Site %s has brought none of %d images that it should have '
                'for %s: others are chosen where that may be',
                site,
                len(images),
                units.span(unfinished),
            )
            del self._idle[site]
            for image in images:
                self._give_up(image, site)

    # -- telling ----------------------------------------------------------
    def of(self, image: str) -> str | None:
        """Say what any image lacks at this moment; None: nothing."""
        bits = self._placed(image)
        if bits is None:
            return None
        found = missing(
            self._log, bits, self._nodes(), self._absent.known(), _now()
        )
        return None if found is None else found.text()

    def status(self) -> dict[str, Any]:
        """Return which images lack copies, those first that do for longest."""
        found = dict(self._missing)
        before = _now() - _LONG_SECONDS * 1_000_000
        first = sorted(found, key=lambda image: (found[image].since, image))
        return {
            'images': len(found),
            'overdue': sum(its.since <= before for its in found.values()),
            'unavailable': sum(
                not its.copies and its.since <= before
                for its in found.values()
            ),
            'oldest': {
                image: found[image].as_fields() for image in first[:_TOLD]
            },
        }
