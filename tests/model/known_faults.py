# SPDX-License-Identifier: Apache-2.0
"""Short histories: faults that the product has, and faults that it had.

Random histories ignore the rules in ``KNOWN_FAULTS``. Each example is a strict
expected failure, so the change that fixes a fault must move its entry to
``FIXED_FAULTS``.

The steps state their choices, so new actions and options do not change them.
"""

from tests.model.history import History, Step

NODES = 'rennes nantes paris'


def step(text, **choices):
    """Return a step for ``short``, given as 'action node', with choices."""
    return text, choices


def short(*steps, seed=0):
    """Return a history in which only nantes is an edge site.

    :param steps: 'action node' texts or results of ``step``, which all concern
        the first step's image
    """
    pairs = [step(each) if isinstance(each, str) else each for each in steps]
    numbered = [
        Step(label, *text.split(), image=1, pause=15, choices=choices)
        for label, (text, choices) in enumerate(pairs, 1)
    ]
    return History(seed, NODES, 'nantes', numbered)


KNOWN_FAULTS = {}

SILENT_FAILOVER = short(
    'create rennes',
    step('fail_over paris', unnoticed=True, keeps_generation=True),
)._replace(nodes='rennes nantes paris/a paris/b')
"""The sites still differ after a failover that the backend has not noticed.
As one of the ``KNOWN_FAULTS``, it would disable the check of convergence."""

FIXED_FAULTS = {
    'a retirement relied on a site that was down': short(
        'create rennes',
        'restart paris',
        step('prefetch nantes', site='nantes'),
        'suspend nantes',
        'retire rennes',
    ),
    '"transfer list" showed the traffic of a retired site': short(
        step('create rennes', placement='everywhere'), 'lose_site nantes'
    ),
    '"audit" contacted a retired site': short('retire nantes'),
    'the pause of a deleted image blocked a drain': History(
        0,
        NODES,
        'nantes',
        [
            Step(1, 'create', 'paris'),
            Step(2, 'pause', 'paris', 1, choices={'subject': 'image'}),
            Step(3, 'delete', 'rennes', 1),
            Step(4, 'heal_and_leave', 'paris'),
        ],
    ),
    'a destroyed image blocked garbage collection after a restore': short(
        'create nantes',
        'replace_disk nantes',
        'back_up nantes',
        'replace_disk nantes',
    ),
    'a queued image of a retired site refused its upload': short(
        step('create nantes', queued=True), 'lose_site nantes'
    ),
    'each replica left the trash to the others': short(
        step('create rennes', placement='three replicas'), 'delete rennes'
    ),
    'a site left with the only replica in the trash': short(
        'create paris', 'delete rennes', 'heal_and_leave paris'
    ),
    'a revert restored an image without data': short(
        step('create rennes', queued=True),
        'upload nantes',
        'delete nantes',
        'steal nantes',
    ),
    'an upload gave rights to an edge site': short(
        step('create rennes', queued=True),
        'upload nantes',
        'protect rennes',
        'rename nantes',
    ),
    'a clock jump emptied the trash': short(
        'create rennes',
        'delete nantes',
        step('jump_clock rennes', seconds=31 * 86_400),
    ),
    'a clock jump removed a deleted image from a backup': short(
        'create rennes', 'back_up_with_wrong_clock rennes'
    ),
    'a second upload replaced the first': short(
        step('upload_twice rennes', first='nantes')
    ),
    'the last writes of a lost core site were rejected': short(
        'create rennes',
        step('lose_site_behind_edge rennes', edge='nantes', deleted=1),
    ),
    '"check" ignored a site whose retirement was lost': History(
        1825488338,
        'rennes nantes paris/a paris/b',
        'nantes',
        [
            Step(
                26,
                'create',
                'paris/a',
                pause=0.01,
                choices={'placement': 'replicas in zone', 'protected': True},
            ),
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
        step('create rennes', placement='three replicas'),
        'partition nantes',
        'protect rennes',
        'rename nantes',
    ),
    'a read emptied the trash': short(
        step('create rennes', size=300_000),
        *3 * [step('create paris', size=300_000)],
        'delete rennes',
        'fill_disk rennes',
    ),
    'a node without its disk accepted an upload': short(
        step('boot_without_disk rennes', directory='')
    ),
    'a reverted upload made the sites diverge': short('revert_mistake paris'),
    'a restore reactivated an image': short(
        'create rennes',
        step('edit rennes', field='deactivated'),
        'delete rennes',
    ),
    'a corrupt record was an internal error': short(
        'create rennes', 'corrupt_record rennes'
    ),
}
