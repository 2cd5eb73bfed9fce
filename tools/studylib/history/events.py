# SPDX-License-Identifier: Apache-2.0
"""The format of a history: requests with their site, times and response."""

import dataclasses
import json
import math
from pathlib import Path

OK = 'ok'
"""The request succeeded."""
REFUSED = 'refused'
"""The request had no effect: HTTP 4xx, or no connection."""
UNKNOWN = 'unknown'
"""HTTP 5xx or no response. The request may take effect later, or never."""


@dataclasses.dataclass(frozen=True)
class Event:
    """One request.

    :ivar kind: ``create``, ``set`` (the property ``note``), ``tag``,
        ``upload``, ``delete``, ``show`` or ``download``; ``final``, a ``show``
        after convergence; or ``cut``, which is not a request but a period in
        which the site was disconnected
    :ivar began: seconds on a monotonic clock that all clients share
    :ivar value: the written value, unique to this event; for uploads and
        downloads, the checksum of the data
    :ivar shown: ``status``, ``checksum``, ``tags`` and ``notes`` (the resolved
        value, then conflicting values); None if the image was not found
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
        """The latest time at which the request can take effect."""
        return math.inf if self.outcome == UNKNOWN else self.ended

    def __str__(self) -> str:
        what = f'{self.kind} {self.value}' if self.value else self.kind
        return f'{what} at {self.site} ({self.began:.3f} s)'


def write(path: Path, history: list[Event]) -> None:
    """Write a history, as a line of JSON for each event."""
    lines = (json.dumps(dataclasses.asdict(event)) for event in history)
    path.write_text(''.join(f'{line}\n' for line in lines))


def read(path: Path) -> list[Event]:
    """Read a history from a file of JSON lines.

    :raises ValueError: the file is unreadable or is not a history
    """
    try:
        return [
            Event(**json.loads(line)) for line in path.read_text().splitlines()
        ]
    except (OSError, TypeError, ValueError) as error:
        raise ValueError(f'{path} is not a valid history: {error}') from None
