# SPDX-License-Identifier: Apache-2.0
"""Generates, runs and shortens histories."""

import dataclasses
import random
from typing import Any, NamedTuple

from glance_geo.core.roles import Role
from tests.model.actions import FAULTS, WEIGHTS, Actions
from tests.model.checks import Checks
from tests.model.choices import Choices
from tests.model.health import HealthCheck
from tests.model.ledger import Ledger, Violation
from tests.support.cloud.fixtures import open_cloud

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
_INITIAL_IMAGES = 3
_PAUSES = (0.01, 0.1, 1, 1, 5, 30)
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
    sites = list(_ZONES)[: rng.randint(3, 5)]
    edge = sites[rng.choice((1, 2, 2)) :]
    large = rng.choice(sites)
    nodes = [*(s for s in sites if s != large), f'{large}/a', f'{large}/b']
    # Leaving out some actions lets the others go deeper ("swarm testing",
    # Groce et al., 2012).
    weights = {a: w for a, w in WEIGHTS.items() if rng.random() < 0.7}
    honest = {a: w for a, w in weights.items() if a not in _THEFT}
    steps, images, has_thief = [], [0], False
    for label in range(1, length + 1):
        choices = weights if has_thief else honest
        (action,) = rng.choices(list(choices), list(choices.values()))
        if label <= _INITIAL_IMAGES:
            action = 'create'
        has_thief = action == 'steal' or (has_thief and action != 'revert')
        image = rng.choice(images[1:] or images)
        steps.append(
            Step(label, action, rng.choice(nodes), image, rng.choice(_PAUSES))
        )
        if action in _CREATIONS:
            images.append(label)
    return History(
        seed, ' '.join(nodes), ' '.join(edge), steps, is_random=True
    )


def run(history: History, known_faults=()):
    """Run a history, and return the traffic as a fingerprint of the run.

    :param known_faults: the rules whose violations are ignored
    :raises Violation: the cloud broke a rule
    """
    with open_cloud(history.seed) as cloud:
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
        actions.heal(None, None, None)
        actions.repeat_lost_retirements()
        actions.revert(None, None, Choices(history.seed, {}))
        checks.after_healing()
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
            if _kind(failure_of(shorter, known_faults)) == _kind(failure):
                history = shorter
            else:
                start += size
        size //= 2
    return history


def _kind(failure):
    return failure.rule if isinstance(failure, Violation) else type(failure)
