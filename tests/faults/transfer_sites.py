# SPDX-License-Identifier: Apache-2.0
"""Sites between which images move while something fails.

``paris`` has the images, ``rennes`` and ``nantes`` read them. ``brest`` has a
part of them; its agent is in the tests' own process, where it can be made to
answer as no honest one does.
"""

from types import SimpleNamespace

from tests.faults.real_sites import Cloud
from tests.support.agents import Site

ORIGIN = 'paris'
READERS = ('rennes', 'nantes')
HELPER = 'brest'
DISK_MIB = 512
"""Of ``rennes``, if a disk is mounted for it."""
RATE = 4_000_000
"""Bytes a second that each agent may move of images, each way."""


class Helper(Site):
    """The site whose agent is in this process."""

    @property
    def source(self):
        return self.agent.storage

    def collect(self):
        self.agent.chunks.maintenance.collect()


class Sites(Cloud):
    """All of them.

    :param disk: mounts a disk at a folder, of so many MiB; None: none is
    :ivar is_sound: whether the next round may use them
    """

    def __init__(self, folder, disk=None):
        super().__init__(
            folder, (ORIGIN, *READERS), f'transfer_rate = {RATE}\n'
        )
        self.has_disk = disk is not None
        self.is_sound = True
        if disk is not None:
            disk(self['rennes'].folder / 'chunks', DISK_MIB)
        self.helper = Helper(HELPER, folder, self.authority)
        self.helper.serve()
        self.start({HELPER: self.helper.port})
        self.helper.connect(
            [
                SimpleNamespace(name=other, port=link.port)
                for other, link in self.of(HELPER)
            ]
        )
        self.helper.run()

    def __getitem__(self, name):
        return self.helper if name == HELPER else super().__getitem__(name)

    def __iter__(self):
        return iter((*self.nodes.values(), self.helper))

    def came_to(self, name):
        """Return how many bytes a site has got by the links that it asks
        by."""
        return sum(link.back.passed for _, link in self.of(name))

    def stop(self):
        super().stop()
        self.helper.stop()
