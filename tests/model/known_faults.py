# SPDX-License-Identifier: Apache-2.0
"""Short histories: faults that the product has, and faults that it had.

Random histories ignore the rules in ``KNOWN_FAULTS``. Each example is a strict
expected failure, so the change that fixes a fault must move its entry to
``FIXED_FAULTS``.
"""

from tests.model.history import History, Step

NODES = 'rennes nantes paris'

# Seeds that select the image that the first step creates. With ON_DEMAND, a
# clock jump in the third step goes 31 days ahead. With THREE_REPLICAS, a
# partition in the second step isolates nantes.
ON_DEMAND, QUEUED, THREE_REPLICAS, EVERYWHERE, PROTECTED = 18, 5, 7, 19, 2


def short(seed, *steps):
    """Return a history in which only nantes is an edge site.

    :param steps: 'action node' texts, which all concern the first step's image
    """
    steps = [
        Step(label, *step.split(), image=1, pause=15)
        for label, step in enumerate(steps, 1)
    ]
    return History(seed, NODES, 'nantes', steps)


KNOWN_FAULTS = {}

FIXED_FAULTS = {
    '"transfer list" showed the traffic of a retired site': short(
        EVERYWHERE, 'create rennes', 'lose_site nantes'
    ),
    '"audit" contacted a retired site': short(ON_DEMAND, 'retire nantes'),
    'the pause of a deleted image blocked a drain': History(
        ON_DEMAND,
        NODES,
        'nantes',
        [
            Step(1, 'create', 'paris'),
            Step(7, 'pause', 'paris', 1),  # This label pauses the image.
            Step(8, 'delete', 'rennes', 1),
            Step(9, 'heal_and_leave', 'paris'),
        ],
    ),
    'a destroyed image blocked garbage collection after a restore': short(
        ON_DEMAND,
        'create nantes',
        'replace_disk nantes',
        'back_up nantes',
        'replace_disk nantes',
    ),
    'a queued image of a retired site refused its upload': short(
        QUEUED, 'create nantes', 'lose_site nantes'
    ),
    'each replica left the trash to the others': short(
        THREE_REPLICAS, 'create rennes', 'delete rennes'
    ),
    'a site left with the only replica in the trash': short(
        ON_DEMAND, 'create paris', 'delete rennes', 'heal_and_leave paris'
    ),
    'a revert restored an image without data': short(
        QUEUED,
        'create rennes',
        'upload nantes',
        'delete nantes',
        'steal nantes',
    ),
    'an upload gave rights to an edge site': short(
        QUEUED,
        'create rennes',
        'upload nantes',
        'protect rennes',
        'rename nantes',
    ),
    'a clock jump emptied the trash': short(
        ON_DEMAND, 'create rennes', 'delete nantes', 'jump_clock rennes'
    ),
    'a clock jump removed a deleted image from a backup': short(
        ON_DEMAND, 'create rennes', 'back_up_with_wrong_clock rennes'
    ),
    'a second upload replaced the first': short(
        ON_DEMAND, 'upload_twice rennes'
    ),
    'the last writes of a lost core site were rejected': short(
        ON_DEMAND, 'create rennes', 'lose_site_behind_edge rennes'
    ),
    '"check" ignored a site whose retirement was lost': History(
        1825488338,
        'rennes nantes paris/a paris/b',
        'nantes',
        [
            Step(26, 'create', 'paris/a', pause=0.01),
            Step(37, 'lose_site_behind_edge', 'paris/b', 26, 0.1),
            Step(39, 'replace_disk', 'rennes'),
        ],
    ),
    'a site kept fetching a deleted image for a finished drain': History(
        3407228508,
        'paris rennes nantes/a nantes/b',
        'rennes nantes',
        [
            Step(1, 'create', 'nantes/b', 0, 5),
            Step(9, 'heal_and_leave', 'nantes/a', 2, 1),
            Step(19, 'replace_disk', 'rennes', 1, 0.01),
        ],
    ),
    'an edit lost against a protection without a conflict': short(
        THREE_REPLICAS,
        'create rennes',
        'partition nantes',
        'protect rennes',
        'rename nantes',
    ),
}
