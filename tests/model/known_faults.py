# SPDX-License-Identifier: Apache-2.0
"""The rules that the product is known to break, with an example of each.

Random histories ignore these rules. Each example is a strict expected failure,
so the change that fixes a fault must move its entry to ``FIXED_FAULTS``.
"""

from tests.model.history import History, Step

NODES = 'rennes nantes paris/a paris/b'


def _history(seed, *steps):
    """Return a history in which only nantes is an edge site.

    :param seed: selects the placement of the image that the first step creates
    :param steps: (action, node) pairs, which all concern that image
    """
    numbered = enumerate(steps, 1)
    steps = [Step(label, *step, image=1, pause=60) for label, step in numbered]
    return History(seed, NODES, 'nantes', steps)


_ON_DEMAND, _QUEUED, _THREE_REPLICAS, _EVERYWHERE = 2, 5, 7, 19

KNOWN_FAULTS = {
    # The traffic counters of a retired site and the pause of a deleted image
    # remain.
    'P9: "transfer list" forgets what was removed': _history(
        _EVERYWHERE, ('create', 'rennes'), ('lose_site', 'nantes')
    ),
    # "audit" contacts a retired site that is still in the option "peers".
    'P9: "audit" forgets what was removed': _history(
        _ON_DEMAND, ('retire', 'nantes')
    ),
}

FIXED_FAULTS = {
    'a deleted image is in the trash': _history(
        _THREE_REPLICAS, ('create', 'rennes'), ('delete', 'rennes')
    ),
    'an image in the trash can be restored': _history(
        _ON_DEMAND,
        ('create', 'paris'),
        ('delete', 'rennes'),
        ('leave', 'paris'),
    ),
    'a restore finds the data': _history(
        _QUEUED,
        ('create', 'rennes'),
        ('upload', 'nantes'),
        ('delete', 'nantes'),
        ('revert', 'nantes'),
    ),
}
