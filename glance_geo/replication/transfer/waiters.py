# SPDX-License-Identifier: Apache-2.0
"""Who waits for chunks of an image, and for which."""

import threading
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from glance_geo.core.transfer.priority import Priority

Place = tuple[int, int]
Places = Mapping[bytes, Place]
"""Name → its place in the manifest."""


class Wanted(NamedTuple):
    """Whose data it is, and the project among whose chunks it is stored."""

    image: str
    manifest: bytes
    project: str


class Waiter:
    """Somebody who waits for some chunks.

    :param places: theirs; None: it is not brought by the schedule
    :ivar purpose: what he wants them for
    :ivar left: those that are not here yet
    :ivar elsewhere: those of them that another image's transfer brings
    :ivar error: why they do not come
    :ivar over: set when all are here, or do not come
    """

    def __init__(
        self,
        places: Mapping[bytes, Place | None],
        purpose: Priority = Priority.READ,
    ):
        self.purpose = purpose
        self.left = dict(places)
        self.elsewhere: set[bytes] = set()
        self.error: Exception | None = None
        self.over = threading.Event()
        self.came(())

    @property
    def is_reader(self) -> bool:
        """Whether it comes before what is planned."""
        return self.purpose <= Priority.READ

    def came(self, names: Iterable[bytes]) -> None:
        for name in names:
            self.left.pop(name, None)
        if not self.left:
            self.over.set()

    def fail(self, error: Exception) -> None:
        self.error = error
        self.over.set()
