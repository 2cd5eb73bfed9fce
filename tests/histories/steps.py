# SPDX-License-Identifier: Apache-2.0
"""The steps of a history, whose ``repr`` is readable and executable."""

import dataclasses
from collections.abc import Callable
from typing import Any

Action = Callable[..., Any]
ACTIONS: dict[str, Action] = {}


@dataclasses.dataclass(frozen=True)
class Step:
    """One operation or fault.

    :ivar number: permanent id of the step and of the entity that it creates;
        removing steps does not renumber the others
    :ivar what: name of the action
    :ivar at: site at which the step runs
    """

    number: int
    what: str
    at: str
    options: tuple[tuple[str, Any], ...] = ()

    def __repr__(self) -> str:
        options = ''.join(
            f', {name}={value!r}' for name, value in self.options
        )
        return f'step({self.number}, {self.what!r}, {self.at!r}{options})'


def step(number: int, what: str, at: str, **options: Any) -> Step:
    return Step(number, what, at, tuple(options.items()))


def action(function: Action) -> Action:
    """Register a function as the action for the steps of its name.

    The function receives the world, the step and the step's options. If the
    step does not apply (for example, the image is gone), the function must do
    nothing, so that a history still runs after steps are removed.
    """
    ACTIONS[function.__name__.strip('_')] = function
    return function


def perform(world: Any, step: Step) -> None:
    ACTIONS[step.what](world, step, **dict(step.options))
