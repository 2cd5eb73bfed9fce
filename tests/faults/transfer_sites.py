# SPDX-License-Identifier: Apache-2.0
"""The sites of the transfer fault tests.

``paris`` has the images, and ``rennes`` and ``nantes`` read them. ``brest``
has part of the data. Its agent runs in the test process, so that tests can
make it misbehave.
"""

from types import SimpleNamespace

from tests.faults.real_sites import STALL_SECONDS, Cloud
from tests.support.agents import Site

ORIGIN = 'paris'
READERS = ('rennes', 'nantes')
HELPER = 'brest'
DISK_MIB = 512
"""Size of the disk of ``rennes``, if one is mounted."""
RATE = 4_000_000
"""Transfer rate limit of each agent, in bytes per second and direction."""


class Helper(Site):
    """The site whose agent is in this process."""

    @property
    def source(self):
        return self.agent.storage

    def collect(self):
        self.agent.chunks.maintenance.collect()


class Sites(Cloud):
    """All sites of the test.

    :param disk: function that mounts a disk, given a directory and a size in
        MiB; None to mount no disk
    :ivar is_sound: whether the next round may reuse the sites
    """

    def __init__(self, directory, disk=None):
        super().__init__(
            directory,
            (ORIGIN, *READERS),
            f'transfer_rate = {RATE}\nread_stall_timeout = {STALL_SECONDS}\n',
        )
        # Every fault meets both encodings: under this rate limit, the other
        # reader requests compressed streams.
        self[READERS[0]].values['more'] += 'transfer_encoding = stored\n'
        self.has_disk = disk is not None
        self.is_sound = True
        if disk is not None:
            disk(self['rennes'].directory / 'chunks', DISK_MIB)
        self.helper = Helper(HELPER, directory, self.authority)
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
        """Return the bytes that a site has received on its outgoing links."""
        return sum(link.back.passed for _, link in self.of(name))

    def stop(self):
        super().stop()
        self.helper.stop()
