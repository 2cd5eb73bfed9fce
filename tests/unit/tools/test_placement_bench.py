# SPDX-License-Identifier: Apache-2.0
"""The calculations of ``tools/bench placement``."""

import pytest
from benchlib import placement, topologies


def test_round_trips_follow_shortest_paths():
    graph = {
        'nodes': [{'id': name} for name in ('a', 'b', 'c', 1, 2)],
        'edges': [
            {'source': 'a', 'target': 'b', 'dist': 100},
            {'source': 'b', 'target': 'c', 'dist': 100},
            {'source': 'c', 'target': 'a', 'dist': 900},
            {'source': 1, 'target': 2, 'dist': 1},  # a disconnected component
        ],
    }
    assert topologies._round_trips(graph) == [
        pytest.approx(row)
        for row in ([0, 1.2, 2.4], [1.2, 0, 1.2], [2.4, 1.2, 0])
    ]


def test_trial_row_has_every_summary_figure():
    network = topologies.generated(20, 1)
    row = placement._Trial(network, 3, 0.25, 1).row()
    assert 1 <= row['worst_vs_optimum'] <= 1.15
    assert row['lost'] and row['moved_as_one_went'] >= row['lost']
    assert all(row[name] > 0 for name in placement.MEANINGS)
    results = {
        'summary': dict.fromkeys([*placement.MEANINGS, 'seconds'], 1.0),
        **{'networks': [row], 'copies': 3, 'filled': 0.25},
    }
    text = placement.table(results)
    assert '1 networks, 3 replicas per image, 25% of the capacity used' in text
