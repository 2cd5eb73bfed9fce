# SPDX-License-Identifier: Apache-2.0
"""Links between the machines of a testbed, shaped by EnOSlib with netem.

Only traffic between sites is shaped. The machine that runs the study
represents the local users of every site.
"""

import re

import enoslib as en

_UNLIMITED_MBIT = 10_000


def sources(hosts, addresses, devices, shape, isolated=None):
    """Return the traffic shaping rules of each machine.

    :param hosts: {site: host}; ``addresses`` and ``devices`` are also keyed by
        site
    :param shape: (one-way delay in ms, loss in per cent, rate in Mbit/s or 0
        for unlimited)
    """
    delay, loss, rate = shape
    htb_sources = []
    for site, host in hosts.items():
        htb_sources.append(en.HTBSource(host))
        for other in hosts.keys() - {site}:
            htb_sources[-1].add_constraint(
                device=devices[site],
                target=addresses[other],
                delay=f'{round(1000 * delay)}us',
                rate=f'{round(1000 * (rate or _UNLIMITED_MBIT))}kbit',
                loss=f'{100 if isolated in (site, other) else loss:g}%',
            )
    return htb_sources


class Links:
    """Controls a testbed's links. Each call runs Ansible, for 1 s or more.

    :param everywhere: function that runs a command at all sites and returns
        {site: output}
    """

    def __init__(self, hosts, addresses, everywhere, cc):
        self._everywhere, self._shape = everywhere, (0, 0, 0)
        everywhere(f'sysctl -w net.ipv4.tcp_congestion_control={cc}')
        address_lines = everywhere('ip -o address show to {{ geo_address }}')
        devices = {
            site: line.split()[1] for site, line in address_lines.items()
        }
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
        """Return {site: bytes sent to other sites since the last change}."""
        outputs = self._everywhere('tc -s class show dev {{ geo_device }}')
        return {
            site: sum(map(int, re.findall(r'Sent (\d+) bytes', text)))
            for site, text in outputs.items()
        }

    def destroy(self):
        self._everywhere('tc qdisc del dev {{ geo_device }} root || true')
