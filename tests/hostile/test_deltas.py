# SPDX-License-Identifier: Apache-2.0
"""A peer that sends invalid deltas is bypassed (P2, P5)."""

import pytest

from glance_geo.core.images import deltas
from glance_geo.core.transfer import encoding
from glance_geo.replication.rpc.framing import delta_frame
from tests.support import agents
from tests.support.agents import wait
from tests.support.tiers import variants
from tests.support.updates import UPDATED, Update, holders

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites

PLACE = 0, 1, 0
FRAMES = {
    'garbage': delta_frame(b'no difference', [PLACE]),
    'another chunk': delta_frame(
        deltas.encode_delta(b'x' * 9, [b'']), [PLACE]
    ),
    'from what was not named': delta_frame(b'', [(7, 1, 0)]),
}


@pytest.mark.parametrize('what', variants(FRAMES, ['another chunk']))
def test_p2_invalid_deltas_are_rejected(sites, monkeypatch, what):
    monkeypatch.setattr(encoding, 'FAST_LINK_RATE', float('inf'))
    paris, rennes, nantes = sites
    update = Update(paris, rennes, nantes)
    assert update.read(nantes) == update.newer
    wait(lambda: holders(rennes, UPDATED, update.manifest) == 2)
    update.begin(rennes)
    asked = []

    def lie(manifest, wanted, bases, is_read, chunks):
        asked.append(manifest)
        return (FRAMES[what] for _ in chunks)

    encoder = paris.agent.chunk_handlers._delta_encoder
    monkeypatch.setattr(encoder, 'frames', lie)
    # Delay nantes, or it could send everything before paris is asked.
    honest = nantes.agent.chunk_handlers._delta_encoder

    def later(*given, tell=honest.frames):
        wait(lambda: asked)
        return tell(*given)

    monkeypatch.setattr(honest, 'frames', later)
    update.rest(rennes)
    failures = rennes.agent.transfers.traffic.incoming.state().failures
    assert asked and set(failures['paris']) == {'invalid'}
    assert 'nantes' not in failures
