# SPDX-License-Identifier: Apache-2.0
"""Links between the machines of a testbed, shaped by EnOSlib with netem.

Only what a site sends to another site is shaped: the machine that runs the
study stands for the users of each site, and is near to all.
"""

import re

import enoslib as en

_UNLIMITED_MBIT = 10_000


def sources(hosts, addresses, devices, shape, isolated=None):
    """Return what each machine is to do to its packets.

    :param hosts: by site, as ``addresses`` and ``devices`` are
    :param shape: ms one way, per cent lost, and Mbit/s (0: unlimited)
    """
    delay, loss, rate = shape
    made = []
    for site, host in hosts.items():
        made.append(en.HTBSource(host))
        for other in hosts.keys() - {site}:
            made[-1].add_constraint(
                device=devices[site],
                target=addresses[other],
                delay=f'{round(1000 * delay)}us',
                rate=f'{round(1000 * (rate or _UNLIMITED_MBIT))}kbit',
                loss=f'{100 if isolated in (site, other) else loss:g}%',
            )
    return made


class Links:
    """Each call is a run of Ansible, and takes a second or more.

    :param everywhere: runs a command at all sites; returns {site: its output}
    """

    def __init__(self, hosts, addresses, everywhere, cc):
        self._everywhere, self._shape = everywhere, (0, 0, 0)
        everywhere(f'sysctl -w net.ipv4.tcp_congestion_control={cc}')
        found = everywhere('ip -o address show to {{ geo_address }}')
        devices = {site: line.split()[1] for site, line in found.items()}
        for site, host in hosts.items():
            host.extra['geo_device'] = devices[site]
        self._machines = hosts, addresses, devices

    def shape(self, delay, loss, rate):
        self._shape = delay, loss, rate
        self.heal()

    def isolate(self, site):
        en.netem_htb(sources(*self._machines, self._shape, site))

    def heal(self):
        en.netem_htb(sources(*self._machines, self._shape))

    def sent(self):
        """Return what each site sent to others since the last change."""
        shown = self._everywhere('tc -s class show dev {{ geo_device }}')
        return {
            site: sum(map(int, re.findall(r'Sent (\d+) bytes', text)))
            for site, text in shown.items()
        }

    def destroy(self):
        self._everywhere('tc qdisc del dev {{ geo_device }} root || true')
