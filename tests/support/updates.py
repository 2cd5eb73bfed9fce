# SPDX-License-Identifier: Apache-2.0
"""An image that several sites have, and an update that only one site has."""

import random
import threading

import pytest
from geolab import uploads
from glance_geo.core.transfer.encoding import EncodingMode

from glance_geo.store.download import ImageReader
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)

UPDATED = '99999999-2222-3333-4444-555555555555'
# An offset in the changed part of the update, and the size of the first reads.
CHANGED, FIRST = 1_500_000, 200_000

with_deltas = pytest.mark.agent_settings(
    transfer_encoding=EncodingMode.SMALLEST
)
"""Marks a test whose agents use deltas although loopback is a fast link."""


def newer(data):
    """Return the data with changes to every chunk of its last part."""
    changed, source = bytearray(data), random.Random(5)
    for place in range(len(data) // 4, len(data) - 100, 10_000):
        changed[place : place + 8] = source.randbytes(8)
    return bytes(changed)


def is_idle(*names):
    return not any(each.name in names for each in threading.enumerate())


def holders(site, image, manifest):
    """Return how many other nodes are reported to have an image."""
    return sum(
        each.rank is not None
        for each in site.agent.transfers.metered_sources.candidates(
            image, manifest
        )
    )


class Update:
    """An image that some sites have, and its update, which one of them has."""

    def __init__(self, giver, *takers):
        self.giver = giver
        self.data = data_of(4_000_000)
        self.newer = newer(self.data)
        self.base = giver.create(self.data)
        self.manifest = uploads.create(
            giver.records, giver.store, giver.name, UPDATED, self.newer
        )
        giver.agent.sync_service.written()
        for site in takers:
            wait(lambda site=site: site.records.get('image', UPDATED))
            assert read(site, self.base) == self.data
            assert has_complete_replica(site, self.base)
        # Wait until the sites know that the base is complete, and which sites
        # have it.
        for site in (giver, *takers):
            wait(lambda site=site: site.store.shareable('', 10))
        for site in takers:
            wait(
                lambda site=site: (
                    holders(site, IMAGE, self.base) >= len(takers)
                )
            )

    def read(self, site, start=0, length=None):
        pieces, _ = ImageReader(
            site.store, UPDATED, self.manifest, site.agent.storage
        ).read(start, length)
        return b''.join(pieces)

    def begin(self, site):
        """Read enough for the site to choose delta bases and peers to index
        them.
        """
        for start in (CHANGED, CHANGED + FIRST):
            assert self.read(site, start, FIRST) == self.newer[start:][:FIRST]
            wait(lambda: is_idle('delta-bases', 'delta-index'))

    def rest(self, site):
        """Read the whole update; return the number of bytes received."""
        before = self._received(site)
        assert self.read(site) == self.newer
        return self._received(site) - before

    @staticmethod
    def _received(site):
        return sum(peer.bytes_received for peer in site.agent.peers.values())
