# SPDX-License-Identifier: Apache-2.0
"""Agents in processes of their own send what the simulation predicts."""

import pytest
from studylib import real

from glance_geo.replication.sync.gossip import Intervals


@pytest.mark.long
def test_p5_real_agents_send_what_is_predicted():
    found = real.run(
        4, 10.0, 1, lambda text: None, Intervals(sync=1.0, tombstones=1.0)
    )

    def bytes_each(which):
        """Return the bytes of an exchange: how many there are in some time is
        also a matter of the machine."""
        its = found[which]
        return its['idle'] * found['seconds'] / sum(its['calls'].values())

    assert bytes_each('real') == pytest.approx(
        bytes_each('simulated'), rel=0.2
    )
    for each in found['real']['spread']:
        assert each['hops'] <= 2
        assert each['sends'] <= 3 * 4
