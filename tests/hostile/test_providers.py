# SPDX-License-Identifier: Apache-2.0
"""An image is fetched completely from honest sources when one source
misbehaves (P2, P5).
"""

import contextlib
import itertools
import threading

import pytest
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import PositionedNames, SwarmInfo

from glance_geo.core.interfaces.sources import Candidate
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)

authority = agents.authority  # fixtures
sites = agents.sites


class Provider:
    """Base class of malicious chunk providers."""

    label = 'site mallory'

    def __init__(self):
        self.over = threading.Event()
        self.asked = 0

    @contextlib.contextmanager
    def chunks(self, image, manifest, names, priority=None):
        self.asked += 1
        yield self.frames(names)

    def frames(self, names):
        raise NotImplementedError


class WrongBytes(Provider):
    def frames(self, names):
        return (b'no chunk at all' for _ in names)


class NoEnd(Provider):
    def frames(self, names):
        return itertools.repeat(b'')


class Nothing(Provider):
    def frames(self, names):
        return (b'' for _ in names)


class NoAnswer(Provider):
    """Sends no frames, as if its link were always saturated."""

    def frames(self, names):
        return iter(())


class Stalls(Provider):
    def frames(self, names):
        self.over.wait(60)
        return ()


class Blames(Provider):
    """Claims that the other nodes have all chunks."""

    def frames(self, names):
        yield from (b'' for _ in names)
        if isinstance(names, PositionedNames):
            names.on_swarm_info(
                SwarmInfo(
                    [
                        (node, *place)
                        for node in ('paris/paris', 'nantes/nantes', 'x/y')
                        for place in names.positions.items()
                    ],
                    1 << 60,
                )
            )


@pytest.mark.parametrize(
    'kind',
    [WrongBytes, NoEnd, Nothing, NoAnswer, Stalls, Blames],
    ids=lambda k: k.__name__,
)
@agents.with_hedging
def test_p2_provider_of_missing_or_wrong_chunks_is_bypassed(
    sites, monkeypatch, kind
):
    paris, rennes, _ = sites
    data = data_of(6_000_000)
    manifest = paris.create(data)
    wait(lambda: rennes.records.get('image', IMAGE))
    # Fetch the manifest before the malicious provider appears.
    rennes.agent.transfers.fetcher.ensure(IMAGE, manifest, [manifest])
    bad = kind()
    find = rennes.agent.transfers.metered_sources.candidates
    monkeypatch.setattr(
        rennes.agent.transfers.metered_sources,
        'candidates',
        lambda *image: [
            Candidate('mallory/mallory', bad, SourceRank.COMPLETE),
            *find(*image),
        ],
    )
    rennes.agent.transfers.fetcher.close_idle_sessions(force=True)
    rennes.agent.transfers.fetcher._dispatcher._downloads.clear()
    try:
        assert read(rennes, manifest) == data
        assert has_complete_replica(rennes, manifest)
        # Retries are bounded: the image has 190 chunks.
        assert 0 < bad.asked < 200
    finally:
        bad.over.set()
