# SPDX-License-Identifier: Apache-2.0
"""Giving chunks to other nodes.

They are given only as parts of an image that lives, whose record lists their
manifest, and whose placement allows the caller's site to hold it. While
several nodes fetch an image, each chunk is given to one of them, and the
others are told who has it; that one goes by the same rules.
"""

import contextlib
import functools
import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import webob

from glance_geo.core import decisions, errors
from glance_geo.core.images import chunker
from glance_geo.core.images.image_info import ImageInfo, find_by_manifest
from glance_geo.core.interfaces.chunks import ChunkReader, ChunkView
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.topology import site_of
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.delta_encoder import Differences
from glance_geo.replication.transfer.delta_bases import LocalDeltaBase
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    TableCache,
)
from glance_geo.replication.transfer.manifest_members import ManifestMembers
from glance_geo.replication.transfer.seeding_logs import SeedingLogs

# Chunks read at a time while they are sent.
_LOADED = 16
# An answer may take long: so often it is looked whether the caller may still
# have the image.
_CHECK_SECONDS = 1.0

_Named = tuple[int, int, bytes | None]
"""(part, mask, name) of one chunk; no name: its segment is not here."""


class _Asked(NamedTuple):
    """Some data of an image that a site asks for, and may have.

    :ivar image: by which id it asks
    :ivar view: what is here of it
    :ivar level: of compression, as the site wants it
    :ivar told: returns chunks as they are to be told
    """

    site: str
    image: str
    manifest: bytes
    bits: ImageInfo
    view: ChunkView
    level: int
    told: Callable[[Iterator[bytes]], Iterator[bytes]] = iter

    def answer(
        self,
        frames: Iterator[bytes],
        chunks: int,
        last: bytes | Callable[[], bytes] = b'',
    ) -> webob.Response:
        """Return the answer that has some chunks.

        :param chunks: how many there are, about
        """
        return messages.streamed(
            self.told(frames), last, self.level, chunks * chunker.AVERAGE
        )


class Bits:
    """Answers the calls for chunks.

    :ivar sent: how many chunks were given
    """

    def __init__(
        self,
        site: str,
        log: RecordReader,
        store: ChunkReader,
        ledgers: SeedingLogs,
    ):
        self._site = site
        self._log = log
        self._store = store
        self._members = ManifestMembers()
        self._tables = TableCache()
        self._ledgers = ledgers
        self._differences = Differences()
        self.sent = 0

    def named(self, peer: str, document: dict[str, Any]) -> webob.Response:
        """Answer ``/v1/chunks``: chunks by their names."""
        names = messages.names(document, 'names')
        asked = self._asked(peer, document)
        strangers = set(
            self._members.find_unlisted(asked.view, asked.manifest, names)
        )
        return asked.answer(
            self._load(asked, [None if n in strangers else n for n in names]),
            len(names),
        )

    def placed(self, caller: str, document: dict[str, Any]) -> webob.Response:
        """Answer ``/v1/parts``: chunks by their places in the manifest, or
        what a read needs to begin at a place of the image.

        :param caller: the name of the node
        """
        asked = self._asked(site_of(caller), document)
        tables = ManifestIndex(lambda: asked.view, self._tables)
        if 'bases' in document:
            asked = asked._replace(
                told=functools.partial(
                    self._differences.frames,
                    asked.manifest,
                    tables,
                    self._bases(site_of(caller), document),
                    Priority.from_wire(document.get('purpose'))
                    <= Priority.READ,
                )
            )
        if 'start' in document:
            names = [asked.manifest]
            with contextlib.suppress(errors.ChunkMissing):
                names += tables.first_request_names(
                    messages.number(document, 'start'),
                    messages.number(document, 'stop'),
                    messages.number(document, 'most'),
                )
            with self._ledgers.open(asked.manifest) as ledger:
                others = ledger.register_request(caller, time.monotonic())
            return asked.answer(
                self._load(asked, names),
                len(names),
                framing.pack({'others': others}),
            )
        wanted = _named(
            tables,
            bitmaps.validate_positions(
                document.get('places'), messages.NAMES_MAXIMUM
            ),
        )
        if 'seen' not in document:
            return asked.answer(
                self._load(asked, [name for _, _, name in wanted]), len(wanted)
            )
        return self._share(caller, asked, wanted, document)

    def _share(
        self,
        caller: str,
        asked: _Asked,
        wanted: Sequence[_Named],
        document: dict[str, Any],
    ) -> webob.Response:
        """Give chunks, and tell who was given some; if the caller wants to
        know without whom it has to do, only what no other one was given."""
        without = messages.texts(document, 'without')
        seen = messages.number(document, 'seen')
        most = messages.number(document, 'most')
        here: ChunkBitmaps = {}
        placement = decisions.Placement(
            self._log, asked.bits, include_prefetch=False
        )
        for part, bit, name in wanted:
            if name is not None:
                bitmaps.add(here, part, bit)
        with self._ledgers.open(asked.manifest) as ledger:
            # Nobody is sent to a site that may not have the image by now.
            without.update(
                node
                for node in ledger.nodes
                if not placement.at(site_of(node)).allowed
            )
            given, elsewhere = (
                ledger.allocate(caller, here, most, without, time.monotonic())
                if 'without' in document
                else (bitmaps.first_positions(here.items(), most), [])
            )

        def told() -> bytes:
            with self._ledgers.open(asked.manifest) as ledger:
                news, told = ledger.entries_since(caller, seen)
            return framing.pack(
                {
                    'seen': told,
                    'given': [
                        its
                        for its in (*elsewhere, *news)
                        if its.node not in without
                    ],
                }
            )

        return asked.answer(
            self._give(caller, asked, wanted, given),
            bitmaps.count(given),
            told,
        )

    def _give(
        self,
        caller: str,
        asked: _Asked,
        wanted: Sequence[_Named],
        given: ChunkBitmaps,
    ) -> Iterator[bytes]:
        """Yield chunks; what does not go out was not given."""
        left = dict(given)
        names = [
            name if given.get(part, 0) & bit else None
            for part, bit, name in wanted
        ]
        try:
            for (part, bit, _), data in zip(
                wanted, self._load(asked, names), strict=True
            ):
                if data:
                    bitmaps.remove(left, part, bit)
                yield data
        finally:
            if left:
                with self._ledgers.open(asked.manifest) as ledger:
                    for place in left.items():
                        ledger.cancel_allocation(caller, *place)

    def _load(
        self, asked: _Asked, names: Sequence[bytes | None]
    ) -> Iterator[bytes]:
        """Yield each chunk's bytes; b'' for one that is not given."""
        due = time.monotonic() + _CHECK_SECONDS
        for start in range(0, len(names), _LOADED):
            if time.monotonic() >= due:
                if not self._may_go_on(asked):
                    yield from itertools.repeat(b'', len(names) - start)
                    return
                due = time.monotonic() + _CHECK_SECONDS
            batch = names[start : start + _LOADED]
            wanted = [name for name in batch if name is not None]
            here, _ = asked.view.load(wanted) if wanted else ({}, [])
            self.sent += len(here)
            yield from (here.get(name or b'', b'') for name in batch)

    def _may_go_on(self, asked: _Asked) -> bool:
        """Say whether a site may still have what it is being given."""
        bits = find_by_manifest(
            self._log.images_of(asked.image), asked.manifest
        )
        return (
            bits is not None
            and decisions.decide(
                self._log, bits, asked.site, include_prefetch=False
            ).allowed
        )

    def _bases(
        self, site: str, document: dict[str, Any]
    ) -> dict[int, LocalDeltaBase]:
        """Return those images that a site says it has which it may have, and
        their places in what it says."""
        found = {}
        for which, base in enumerate(messages.bases(document)):
            with contextlib.suppress(errors.PeerRefused):
                its = self._asked(site, base)
                found[which] = LocalDeltaBase(
                    base['image'], its.manifest, its.view, self._tables
                )
        return found

    def _asked(self, site: str, document: dict[str, Any]) -> _Asked:
        """Return what a site asks about, if it may have it.

        :raises PeerRefused: it may not
        """
        image = messages.text(document, 'image')
        manifest = messages.name(document, 'manifest')
        bits = find_by_manifest(self._log.images_of(image), manifest)
        if bits is None:
            raise errors.PeerRefused(
                f'site {self._site} does not list that data'
            )
        decision = decisions.decide(
            self._log, bits, site, include_prefetch=False
        )
        if not decision.allowed:
            raise errors.PeerRefused(
                f'it may not be copied to site {site}: {decision.reason}'
            )
        level = document.get('level')
        if (
            not isinstance(level, int)
            or not 1 <= level <= framing.LEVEL_MAXIMUM
        ):
            level = framing.LEVEL
        view = self._store.view(bits.names | {image}, manifest)
        return _Asked(site, image, manifest, bits, view, level)


def _named(tables: ManifestIndex, wanted: ChunkBitmaps) -> list[_Named]:
    """Return the names at some places.

    :raises PeerMisbehaved: the manifest has no such place
    """
    named: list[_Named] = []
    for part, bit in bitmaps.iter_positions(wanted):
        name = None
        try:
            table = tables.table(bitmaps.table_of(part))
            name = table[bitmaps.table_index(part, bit)]
        except errors.ChunkMissing:
            pass  # of a segment that is not here, nothing is
        except IndexError as error:
            raise errors.PeerMisbehaved('no such place') from error
        named.append((part, bit, name))
    return named
