# SPDX-License-Identifier: Apache-2.0
"""A history: who asked which site what, when, and what the answer was."""

import dataclasses
import json
import math
from pathlib import Path

OK, REFUSED, UNKNOWN = 'ok', 'refused', 'unknown'
"""Success; an answer 4xx; an answer 5xx or none, which may have an effect at
any later time, or never."""


@dataclasses.dataclass(frozen=True)
class Event:
    """One request.

    :ivar kind: ``create``, ``set`` (the property ``note``), ``tag``,
        ``upload``, ``delete``, ``show``, ``download``; ``final``, a ``show``
        after all has settled; or ``cut``, which is no request: for so long
        the site had no link at all
    :ivar began: seconds, by one monotonic clock for all clients
    :ivar value: what was written, which no other event writes; of bits, and
        of those that were downloaded, their checksum
    :ivar shown: ``status``, ``checksum``, ``tags``, and ``notes``: the value
        that is shown, then those in conflict with it; None: no such image
    """

    kind: str
    site: str
    image: str
    began: float
    ended: float
    outcome: str = OK
    value: str | None = None
    shown: dict | None = None
    client: str = ''

    @property
    def settled(self) -> float:
        """When it can have its effect at the latest."""
        return math.inf if self.outcome == UNKNOWN else self.ended

    def __str__(self) -> str:
        what = f'{self.kind} {self.value}' if self.value else self.kind
        return f'{what} at {self.site} ({self.began:.3f} s)'


def write(path: Path, history: list[Event]) -> None:
    """Write a history, as a line of JSON for each event."""
    lines = (json.dumps(dataclasses.asdict(event)) for event in history)
    path.write_text(''.join(f'{line}\n' for line in lines))


def read(path: Path) -> list[Event]:
    """:raises ValueError: the file is no history"""
    try:
        return [
            Event(**json.loads(its)) for its in path.read_text().splitlines()
        ]
    except (OSError, TypeError, ValueError) as error:
        raise ValueError(f'{path} is no history: {error}') from None
