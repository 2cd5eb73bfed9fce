# SPDX-License-Identifier: Apache-2.0
"""P4: whatever users and faults do at several sites, all sites come to show
the same; no write that was acknowledged is lost but by a later one that saw
it, or by a documented rule; nothing that was deleted comes back; and no id
ever names another project's image.

How to run one again: ``doc/source/histories.rst``.
"""

import pytest

from tests.histories import history


def _hold(family, seeds):
    for seed in seeds:
        failure = history.run(family, seed)
        if failure is not None:
            pytest.fail(
                f'{history.shrink(failure).script()}\nagain: python -m '
                f'tests.histories {family!r} {seed}',
                pytrace=False,
            )


@pytest.mark.parametrize('family', history.FAMILIES)
def test_p4_nothing_acknowledged_is_lost(family):
    """The same ones each time; the long test goes on with others."""
    _hold(family, range(4))


@pytest.mark.long
@pytest.mark.parametrize('family', history.FAMILIES)
def test_p4_nothing_acknowledged_is_lost_for_long(family, rng):
    _hold(family, [rng.getrandbits(32) for _ in range(300)])
