# SPDX-License-Identifier: Apache-2.0
"""A peer that sends invalid deltas is bypassed (P2, P5)."""

from types import SimpleNamespace

import pytest
from glance_geo.core.transfer.delta_frames import (
    BaseSlice,
    DataPiece,
    encode_frame,
)

from glance_geo.core.images import deltas
from tests.support import agents
from tests.support.agents import wait
from tests.support.tiers import variants
from tests.support.updates import UPDATED, Update, holders, with_deltas

pytestmark = [with_deltas, agents.with_hedging]

authority = agents.authority  # fixtures
sites = agents.sites


def delta_frame(data, places):
    return encode_frame([DataPiece(data, [BaseSlice(*at) for at in places])])


PLACE = 0, 0, 100
FRAMES = {
    'garbage': delta_frame(b'no difference', [PLACE]),
    'another chunk': delta_frame(
        deltas.encode_delta(b'x' * 9, [b'']), [PLACE]
    ),
    'from what was not named': delta_frame(b'', [(7, 1, 0)]),
}


@pytest.mark.parametrize('what', variants(FRAMES, ['another chunk']))
def test_p2_invalid_deltas_are_rejected(sites, monkeypatch, what):
    paris, rennes, nantes = sites
    update = Update(paris, rennes, nantes)
    assert update.read(nantes) == update.newer
    wait(lambda: holders(rennes, UPDATED, update.manifest) == 2)
    update.begin(rennes)
    asked = []

    def lie(target, *options):
        asked.append(target.manifest)
        return SimpleNamespace(encode=lambda data, place: FRAMES[what])

    encoder = paris.agent.chunk_handlers._delta_indexer
    monkeypatch.setattr(encoder, 'open', lie)
    # Delay nantes, or it could send everything before paris is asked.
    honest = nantes.agent.chunk_handlers._delta_indexer

    def later(*given, tell=honest.open):
        wait(lambda: asked)
        return tell(*given)

    monkeypatch.setattr(honest, 'open', later)
    update.rest(rennes)
    failures = rennes.agent.transfers.traffic.incoming.state().failures
    assert asked and set(failures['paris']) == {'invalid'}
    assert 'nantes' not in failures
