# SPDX-License-Identifier: Apache-2.0
"""Agents in processes of their own send what the simulation predicts."""

import pytest
from studylib import real

from glance_geo.replication.sync.peer_sync import Intervals


@pytest.mark.long
def test_p5_real_agents_send_what_is_predicted():
    result = real.run(
        4, 10.0, 1, lambda text: None, Intervals(sync=1.0, tombstones=1.0)
    )

    def bytes_each(which):
        """Return the bytes per RPC, because the RPC rate depends on the
        machine.
        """
        measured = result[which]
        return (
            measured['idle']
            * result['seconds']
            / sum(measured['calls'].values())
        )

    assert bytes_each('real') == pytest.approx(
        bytes_each('simulated'), rel=0.2
    )
    for change in result['real']['spread']:
        assert change['hops'] <= 2
        assert change['sends'] <= 3 * 4
