# SPDX-License-Identifier: Apache-2.0
"""Emulated WAN links between network namespaces (needs root).

Each site is a namespace, and each pair of sites has its own link. One process,
``forwarder``, emulates all links. A separate veth pair connects each site to
the calling shell and carries no traffic between sites.
"""

import dataclasses
import hashlib
import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
import zlib
from pathlib import Path

from geolab import forwarder, processes
from geolab.links_relay import link_name
from geolab.processes import LabError
from geolab.shaping import Shape

_ALGORITHM = Path('/proc/sys/net/ipv4/tcp_congestion_control')
_ALLOWED = Path('/proc/sys/net/ipv4/tcp_allowed_congestion_control')
# Maximum bytes that a device passes as one burst: 0.1 s of traffic at 1
# Mbit/s, or 1 ms at 100 Mbit/s.
_BURST = 16384
MOST_SITES = 64


def parse(text):
    """Parse the value of ``--wan``; return (shape, congestion control).

    :raises LabError: the value is invalid
    """
    parts = [part for part in text.split(',') if part]
    cc_options = [part for part in parts if part.startswith('cc=')]
    shape = Shape.parse(
        ','.join(part for part in parts if part not in cc_options)
    )
    if cc_options:
        return shape, cc_options[-1].removeprefix('cc=')
    return shape, _ALGORITHM.read_text().strip()


def _ip(commands, netns=None):
    """Run commands of ``ip``, in a namespace."""
    inside = ['-n', netns] if netns else []
    result = subprocess.run(
        ['ip', *inside, '-batch', '-'],
        input='\n'.join(commands),
        capture_output=True,
        text=True,
    )
    if result.returncode:
        raise LabError(f'ip: {result.stderr.strip()}')


def _free_network(first):
    """Return N of a network 10.213.N.0/24 that no other lab has."""
    used_addresses = processes.check(['ip', '-o', '-4', 'address'])
    for third in (*range(first, 256), *range(first)):
        if f' 10.213.{third}.' not in used_addresses:
            return third
    raise LabError('--wan: all of 10.213.0.0/16 is in use')


def _set_congestion_control(algorithm, namespaces):
    """Set the TCP congestion control of the namespaces.

    A namespace inherits the host's algorithm and can only select one that the
    host allows for all users, so the algorithm is allowed temporarily.
    """
    if algorithm == _ALGORITHM.read_text().strip():
        return
    allowed = _ALLOWED.read_text()
    try:
        _ALLOWED.write_text(f'{allowed.strip()} {algorithm}')
    except OSError:
        raise LabError(
            f'cc={algorithm}: this kernel has no such congestion control '
            f'(modprobe tcp_{algorithm})'
        ) from None
    try:
        for netns in namespaces:
            subprocess.run(
                ['ip', 'netns', 'exec', netns, 'tee', str(_ALGORITHM)],
                input=algorithm.encode(),
                stdout=subprocess.DEVNULL,
                check=True,
            )
    finally:
        _ALLOWED.write_text(allowed)


class WanLinks:
    """The links of a lab started with ``--wan``."""

    kind = 'wan'

    def __init__(self, directory, state):
        self._directory = directory
        self._state = state
        self._control = str(directory / 'run' / 'links.sock')

    @staticmethod
    def plan(directory, names):
        """Return addresses for the sites and their links."""
        if os.geteuid() != 0:
            raise LabError('--wan needs root (network namespaces)')
        if not shutil.which('ip'):
            raise LabError('--wan needs ip: apt-get install iproute2')
        if not os.path.exists(forwarder.TUN):
            raise LabError(f'--wan needs {forwarder.TUN}: modprobe tun')
        mark = hashlib.sha256(str(directory).encode()).hexdigest()[:5]
        if len(names) > MOST_SITES:
            raise LabError(f'--wan supports at most {MOST_SITES} sites')
        third = _free_network(int(mark[:2], 16))
        links = {
            link_name(a, b): {
                'ends': sorted((a, b)),
                'number': number,
                'net': f'10.{214 + number // 256}.{number % 256}',
            }
            for number, (a, b) in enumerate(
                itertools.combinations(sorted(names), 2)
            )
        }
        return {
            'mark': mark,
            'links': links,
            'sites': {
                name: {
                    'netns': f'geo-{mark}-{name}',
                    'outside': f'10.213.{third}.{4 * number + 1}',
                    'address': f'10.213.{third}.{4 * number + 2}',
                    'veth': f'g{mark}{number}',
                }
                for number, name in enumerate(sorted(names))
            },
        }

    def netns(self, site):
        return self._state['sites'][site]['netns']

    def address(self, link, site):
        link = self._state['links'][link]
        return f'{link["net"]}.{link["ends"].index(site) + 1}'

    def _devices(self):
        """Return {link: {site: device name outside the namespace}}."""
        return {
            name: {
                site: f'g{self._state["mark"]}l{link["number"]}{end}'
                for site, end in zip(link['ends'], 'ab', strict=True)
            }
            for name, link in self._state['links'].items()
        }

    def start(self):
        sites = self._state['sites'].values()
        _ip([f'netns add {site["netns"]}' for site in sites])
        _set_congestion_control(
            self._state['cc'], [site['netns'] for site in sites]
        )
        self._start_forwarder()
        _ip(
            command
            for site in sites
            for command in (
                f'link add {site["veth"]} type veth '
                f'peer name mgmt0 netns {site["netns"]}',
                f'addr add {site["outside"]}/30 dev {site["veth"]}',
                f'link set {site["veth"]} up',
            )
        )
        inside = {
            name: [
                f'addr add {site["address"]}/30 dev mgmt0',
                'link set mgmt0 up',
                'link set lo up',
            ]
            for name, site in self._state['sites'].items()
        }
        moves = []
        for name, ends in self._devices().items():
            device = f'wan{self._state["links"][name]["number"]}'
            for site, tun in ends.items():
                moves.append(
                    f'link set {tun} netns {self.netns(site)} name {device}'
                )
                inside[site] += [
                    # Else an idle link would carry the kernel's own packets.
                    f'link set {device} addrgenmode none',
                    f'link set {device} gso_max_size {_BURST}',
                    f'addr add {self.address(name, site)}/24 dev {device}',
                    f'link set {device} up',
                ]
        _ip(moves)
        for site, commands in inside.items():
            _ip(commands, self.netns(site))

    def route_to(self, site):
        """Route the other sites to a site's address over their links."""
        address = self._state['sites'][site]['address']
        for other in self._state['sites'].keys() - {site}:
            via = self.address(link_name(site, other), site)
            _ip([f'route replace {address} via {via}'], self.netns(other))

    def _start_forwarder(self):
        plan = self._directory / 'run' / 'links.json'
        plan.write_text(
            json.dumps(
                {
                    'links': self._devices(),
                    'shape': self._state['shape'],
                    'seed': 1,
                }
            )
        )
        log = self._directory / 'run' / 'links.log'
        Path(self._control).unlink(missing_ok=True)
        processes.start(
            self._directory,
            'links',
            [
                sys.executable,
                '-m',
                'geolab.forwarder',
                str(plan),
                self._control,
            ],
            log,
        )
        processes.wait_for(
            self._responds, 'the link emulator did not start', log=log
        )

    def _responds(self):
        try:
            self.traffic()
            return True
        except LabError:
            return False

    def _ask(self, changes):
        with socket.socket(
            socket.AF_UNIX, socket.SOCK_SEQPACKET
        ) as control_socket:
            control_socket.settimeout(30)
            try:
                control_socket.connect(self._control)
                control_socket.send(forwarder.packed(changes))
                return forwarder.unpacked(
                    control_socket.recv(forwarder.LONGEST_ANSWER)
                )
            except (OSError, zlib.error) as error:
                raise LabError(
                    f'the link emulator does not respond ({error}); see '
                    f'{self._directory}/run/links.log'
                ) from error

    def _change(self, links, change, one_way):
        """Change links; with ``one_way``, only from the first site of each
        pair.
        """
        self._ask(
            [
                (link_name(*pair), site, change)
                for pair in links
                for site in pair[: 1 if one_way else 2]
            ]
        )

    def shape(self, a, b, shape, one_way=False):
        self._change([(a, b)], {'shape': dataclasses.asdict(shape)}, one_way)

    def shape_all(self, shape):
        pairs = [link['ends'] for link in self._state['links'].values()]
        self._change(pairs, {'shape': dataclasses.asdict(shape)}, False)

    def cut(self, links, one_way=False):
        self._change(links, {'cut': True}, one_way)

    def heal(self, links):
        self._change(links, {'cut': False}, False)

    def traffic(self):
        """Return {link: {sender: its shape, whether it is cut, counters}}."""
        return self._ask([])

    def bytes(self):
        return {
            link: sum(direction['bytes'] for direction in ends.values())
            for link, ends in self.traffic().items()
        }

    def sent(self):
        """Return {site: bytes that it sent and that were delivered}."""
        links = self.traffic().values()
        return {
            site: sum(ends[site]['bytes'] for ends in links if site in ends)
            for site in self._state['sites']
        }

    def cut_links(self):
        return [
            link
            for link, ends in self.traffic().items()
            if any(direction['cut'] for direction in ends.values())
        ]

    def remove(self):
        for site in self._state['sites'].values():
            subprocess.run(
                ['ip', 'netns', 'del', site['netns']], capture_output=True
            )
            subprocess.run(
                ['ip', 'link', 'del', site['veth']], capture_output=True
            )
