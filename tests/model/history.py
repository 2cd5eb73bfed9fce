# SPDX-License-Identifier: Apache-2.0
"""Generates, runs and shortens histories."""

import dataclasses
import itertools
import random
from typing import Any, NamedTuple

from glance_geo.core.roles import Role
from tests.model.actions import FAULTS, WEIGHTS, Actions
from tests.model.checks import TRANSFER_RATE, Checks
from tests.model.choices import Choices
from tests.model.health import HealthCheck
from tests.model.ledger import Ledger, Violation
from tests.support.cloud.fixtures import open_cloud

REGULAR_SEEDS = range(1, 23)
"""The histories of ``make test`` and ``make test-system``."""
_ZONES = {
    'paris': 'west',
    'rennes': 'east',
    'nantes': 'west',
    'brest': 'east',
    'lille': 'west',
}
_THEFT = {
    'misuse_api',
    'send_messages',
    'report_false_replicas',
    'forge_records',
    'revert',
}
_CREATIONS = {'create', 'adopt', 'restore_from_trash', 'upload_twice'}
# Many rules apply only if one of these actions comes next, for the same image
# and often at the same node.
_FOLLOW_UPS = {
    'create': 'read read delete upload corrupt_blocks crash',
    'read': 'evict delete crash corrupt_chunk evict_while_disconnected',
    'edit': 'act_as_guest delete',
    'edit_concurrently': 'act_as_guest delete',
    'protect': 'rename delete place steal',
    'place': 'read evict',
    'delete': (
        'restore_from_trash skip_time fill_disk overfill jump_clock '
        'drain_and_cancel'
    ),
    'restore_from_trash': 'read skip_time',
    'back_up': 'replace_disk create delete',
    'replace_disk': 'evict rename',
    'partition': 'rename delete protect evict create skip_time',
    'cut_link': 'fill_disk create',
    'crash': 'create retire evict skip_time',
    'suspend': 'retire drain_and_cancel skip_time',
    'steal': 'forge_records send_messages misuse_api report_false_replicas',
    'forge_records': 'send_messages misuse_api',
    'send_messages': 'forge_records report_false_replicas',
    'misuse_api': 'forge_records revert',
}
_INITIAL_IMAGES = 5
# Most histories begin with nearly full stores, as real sites have.
_INITIAL_READS = [3 * ['read'], *3 * [3 * ['fill_disk']]]
# The number of consecutive seeds that together stress every action.
_ROTATION = 10
# The weight that a stressed action gains.
_STRESS = 8
# The options of all nodes that differ from the defaults. No history is long
# enough to observe a day of downtime.
_OPTIONS = {'site_dead_after_hours': 0.015, 'transfer_rate': TRANSFER_RATE}
_PAUSES = (0.01, 0.1, 0.1, 1, 1, 1, 2, 5, 15)
_MAX_SHRINK_RUNS = 60


@dataclasses.dataclass
class Step:
    """One action of a history, and the seconds that pass after it.

    :ivar label: identifies the step and any image that it creates
    :ivar node: the node's name, or a site's name for its first node
    :ivar image: the label of the step that created the image to act on
    :ivar choices: the action's decisions, by name (``Choices``)
    """

    label: int
    action: str
    node: str
    image: int = 0
    pause: float = 5
    choices: dict[str, Any] = dataclasses.field(default_factory=dict)


class History(NamedTuple):
    """A cloud and the steps to run on it. Its ``str`` can be run again.

    :ivar seed: determines the scheduling, the image data and a thief's moves
    :ivar nodes: the node names, separated by spaces
    :ivar edge: the names of the edge sites, separated by spaces
    :ivar is_random: a run draws the choices that the steps do not state, and
        adds them to the steps
    """

    seed: int
    nodes: str
    edge: str
    steps: list[Step]
    is_random: bool = False

    def __str__(self):
        steps = ''.join(
            f'    Step{dataclasses.astuple(step)},\n' for step in self.steps
        )
        return (
            f'History({self.seed}, {self.nodes!r}, {self.edge!r}, [\n{steps}])'
        )


def generate(seed, length=40) -> History:
    """Return a random history of three to five sites, one with two nodes."""
    rng = random.Random(seed)
    # The cost of a history grows with the square of the number of sites.
    (count,) = rng.choices((3, 4), (12, 7))
    sites = list(_ZONES)[: count + (seed % 25 == 0)]
    edge = sites[rng.choice((1, 2, 2)) :]
    large = rng.choice(sites)
    nodes = [*(s for s in sites if s != large), f'{large}/a', f'{large}/b']
    steps = []
    for label, (action, follows) in enumerate(
        itertools.islice(_actions(seed, rng), length), 1
    ):
        images = [step.label for step in steps if step.action in _CREATIONS]
        node, image = rng.choice(nodes), rng.choice(images or [0])
        if follows:
            last = steps[-1]
            node = rng.choice((last.node, last.node, node))
            image = last.label if last.label in images else last.image
        steps.append(Step(label, action, node, image, rng.choice(_PAUSES)))
    return History(
        seed, ' '.join(nodes), ' '.join(edge), steps, is_random=True
    )


def _actions(seed, rng):
    """Yield actions, and whether each continues with the previous subject."""
    for action in _INITIAL_IMAGES * ['create'] + rng.choice(_INITIAL_READS):
        yield action, False
    # Leaving out some actions lets the others go deeper ("swarm testing",
    # Groce et al., 2012). Consecutive seeds take turns to stress each action.
    weights = {a: w for a, w in WEIGHTS.items() if rng.random() < 0.6}
    honest = [a for a in WEIGHTS if a not in _THEFT]
    for action in honest[seed % _ROTATION :: _ROTATION]:
        weights[action] = WEIGHTS[action] + _STRESS
    has_thief = False
    while True:
        allowed = [a for a in weights if a in honest or has_thief]
        (action,) = rng.choices(allowed, [weights[a] for a in allowed])
        follows = False
        while action:
            yield action, follows
            has_thief = action == 'steal' or (has_thief and action != 'revert')
            follow_ups = _FOLLOW_UPS.get(action, '').split()
            is_continued = follow_ups and rng.random() < 0.7
            action, follows = is_continued and rng.choice(follow_ups), True


def run(history: History, known_faults=()):
    """Run a history, and return the traffic as a fingerprint of the run.

    :param known_faults: the rules whose violations are ignored
    :raises Violation: the cloud broke a rule
    """
    with open_cloud(history.seed, **_OPTIONS) as cloud:
        _start(cloud, history)
        ledger = Ledger(cloud, _ZONES, known_faults)
        actions = Actions(cloud, ledger)
        checks = Checks(cloud, ledger, actions)
        for step in history.steps:
            for node in cloud:
                if (
                    step.node in (node.name, node.site)
                    and not node.is_suspended
                ):
                    actions.label = step.label
                    getattr(actions, _action_at(node, step, ledger))(
                        node,
                        ledger.images.get(step.image),
                        Choices(
                            f'{history.seed} {step.label}',
                            step.choices,
                            history.is_random,
                        ),
                    )
                    break
            cloud.sleep(step.pause)
            checks.after_step()
        actions.label = max((step.label for step in history.steps), default=0)
        HealthCheck(cloud, ledger).run()
        actions.heal_and_enlarge()
        actions.repeat_lost_retirements()
        actions.revert(None, None, Choices(history.seed, {}))
        checks.after_healing(trash_expires=history.seed % 2)
        return cloud.environment.clock.now, [node.requests for node in cloud]


def _action_at(node, step, ledger):
    """Return a step's action. A stolen site has no honest users."""
    if node.site not in ledger.stolen or step.action in FAULTS | _THEFT:
        return step.action
    return 'misuse_api'


def _start(cloud, history):
    for name in history.nodes.split():
        is_edge = name.partition('/')[0] in history.edge.split()
        cloud.add(name, Role.EDGE if is_edge else Role.CORE)
    cloud.start()
    core = next(node for node in cloud if node.role is Role.CORE)
    for site in sorted({node.site for node in cloud}):
        core.run('site', 'set', site, '--zone', _ZONES[site])
    cloud.sync()


def failure_of(history, known_faults):
    """Run a history, and return its exception or None."""
    try:
        run(history, known_faults)
    except Exception as error:
        return error
    return None


def shorten(history, failure, known_faults) -> History:
    """Remove the steps without which a history fails in the same way.

    This is delta debugging (Zeller and Hildebrandt, 2002), with a limit on the
    number of runs.
    """
    size, runs = len(history.steps) // 2, 0
    while size and runs < _MAX_SHRINK_RUNS:
        start = 0
        while start < len(history.steps) and runs < _MAX_SHRINK_RUNS:
            steps = history.steps[:start] + history.steps[start + size :]
            shorter, runs = history._replace(steps=steps), runs + 1
            if kind_of(failure_of(shorter, known_faults)) == kind_of(failure):
                history = shorter
            else:
                start += size
        size //= 2
    return history


def kind_of(failure):
    """Return the rule that a failure names, or else its type."""
    return failure.rule if isinstance(failure, Violation) else type(failure)
