# SPDX-License-Identifier: Apache-2.0
"""P4: guarantees that hold for any operations and faults at several sites.

All sites converge. An acknowledged write is lost only to a later write that
saw it, or by a documented rule. Nothing that was deleted returns. An id never
refers to another project's image.

``doc/source/histories.rst`` explains how to reproduce a failure.
"""

import pytest

from tests.histories import history


def _check_seeds(family, seeds):
    for seed in seeds:
        failure = history.run(family, seed)
        if failure is not None:
            pytest.fail(
                f'{history.shrink(failure).script()}\n'
                'again: PYTHONPATH=tools python -m '
                f'tests.histories {family!r} {seed}',
                pytrace=False,
            )


@pytest.mark.parametrize('family', history.FAMILIES)
def test_p4_nothing_acknowledged_is_lost(family):
    """Uses fixed seeds. The long test uses others."""
    _check_seeds(family, range(4))


@pytest.mark.long
@pytest.mark.parametrize('family', history.FAMILIES)
def test_p4_nothing_acknowledged_is_lost_for_long(family, rng):
    _check_seeds(family, [rng.getrandbits(32) for _ in range(300)])
