# SPDX-License-Identifier: Apache-2.0
"""An EnOSlib provider for trying an experiment without a testbed.

Its machines are local network namespaces, connected by the lab's emulated
links.
"""

import sys

import enoslib as en
from geolab import planning, processes
from geolab.links_wan import WanLinks
from geolab.shaping import Shape


class Namespaces(en.Static):
    """A static EnOSlib provider that creates its machines as namespaces.

    It also implements the methods of ``netem.Links``. Requires root.
    """

    def __init__(self, directory, names, cc):
        self._directory, self._names = directory, names
        plan = planning.wan(directory, names, f'cc={cc}')['links']
        self._links = WanLinks(directory, plan)
        configuration = en.StaticConf()
        for name in names:
            configuration.add_machine(
                roles=['sites'],
                alias=name,
                address=plan['sites'][name]['address'],
                extra={
                    'ansible_connection': 'local',
                    'geo_interpreter': str(directory / 'run' / name),
                    'geo_prefix': str(directory / 'opt'),
                    'geo_shares_files': name != names[0],
                },
            )
        super().__init__(configuration)

    def init(self, *arguments, **options):
        (self._directory / 'run').mkdir()
        self._links.start()
        for name in self._names:
            self._links.route_to(name)
            python = self._directory / 'run' / name
            inside = f'ip netns exec {self._links.netns(name)}'
            python.write_text(
                f'#!/bin/sh\nexec {inside} {sys.executable} "$@"\n'
            )
            python.chmod(0o755)
        return super().init(*arguments, **options)

    def destroy(self, wait=False, **options):
        processes.end(self._directory)
        self._links.remove()

    def shape(self, delay, loss, rate):
        self._links.shape_all(Shape(delay=delay, loss=loss, rate=rate * 125e3))

    def isolate(self, site):
        self._cut = [(site, other) for other in self._names if other != site]
        self._links.cut(self._cut)

    def heal(self):
        self._links.heal(self._cut)

    def sent(self):
        return self._links.sent()
