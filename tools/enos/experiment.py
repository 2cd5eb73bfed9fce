# SPDX-License-Identifier: Apache-2.0
"""Deploy glance_geo sites on the machines of any EnOSlib provider.

This script runs in the evaluation's virtual environment. "tools/study wan
--testbed" starts it with the "serve" command and sends it one JSON request per
line.
"""

import argparse
import contextlib
import json
import os
import socket
import sys
import traceback
from pathlib import Path

import enoslib as en
import yaml

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

import netem  # noqa: E402
from geolab import measuring  # noqa: E402
from namespaces import Namespaces  # noqa: E402

OURS = 'Namespaces'


def provider(testbed):
    """Return an EnOSlib provider, such as ``G5k``; reserve no machines."""
    name = testbed['provider']
    if not hasattr(en, f'{name}Conf'):
        raise ValueError(
            f'EnOSlib has no provider {name}, or its optional dependencies '
            'are missing'
        )
    kind = getattr(en, f'{name}Conf')
    return getattr(en, name)(kind.from_dictionary(testbed['configuration']))


class Experiment:
    """The deployment of one cloud on a testbed.

    Closing ``stack`` removes the deployment. The machines stay reserved for
    the next experiment.

    :param directory: directory that contains ``source.tar`` and the sites'
        certificate authority ``ca``
    """

    def __init__(self, testbed, directory, stack):
        self._described, self._directory, self._stack = (
            testbed,
            directory,
            stack,
        )
        self._variables = {
            'ansible_python_interpreter': '{{ geo_interpreter }}',
            'geo_files': str(directory),
            **testbed.get('variables', {}),
        }
        self.links = None

    def _machines(self, names, cc):
        if self._described['provider'] == OURS:
            testbed_provider = self.links = Namespaces(
                self._directory, names, cc
            )
            self._stack.callback(testbed_provider.destroy)
        else:
            testbed_provider = provider(self._described)
        machines = sorted(
            testbed_provider.init()[0]['sites'], key=lambda host: host.alias
        )
        if len(machines) < len(names):
            raise ValueError(
                f'too few machines have the role "sites": {len(machines)}'
            )
        # A machine that is named after a site hosts that site.
        named = {host.alias: host for host in machines}
        others = (host for host in machines if host.alias not in names)
        return {name: named.get(name) or next(others) for name in names}

    def up(self, names, options, cc):
        """Deploy the sites; return their addresses."""
        self._hosts, addresses = self._machines(names, cc), {}
        for name, host in self._hosts.items():
            addresses[name] = socket.gethostbyname(host.address)
            host.extra.update(geo_site=name, geo_address=addresses[name])
        self._variables['geo_up'] = {**options, 'hosts': addresses}
        *edges, core = self._hosts.values()
        self._roles = en.Roles(core=[core], edges=edges)
        if self.links is None:
            self.links = netem.Links(
                self._hosts, addresses, self._everywhere, cc
            )
            self._stack.callback(self.links.destroy)
        self._stack.callback(self._play, 'down.yml')
        self._play('up.yml')
        return addresses

    def _play(self, name):
        en.run_ansible(
            [str(HERE / name)], roles=self._roles, extra_vars=self._variables
        )

    def _everywhere(self, command):
        results = en.run_command(
            command, roles=self._roles, extra_vars=self._variables, raw=True
        )
        outputs = {result.host: result.stdout for result in results}
        return {
            site: outputs[host.alias] for site, host in self._hosts.items()
        }

    def processor_times(self):
        lines = self._everywhere('head -1 /proc/stat').values()
        return [measuring.ticks(line) for line in lines]


def serve(testbed, directory):
    """Serve JSON requests from standard input until it is closed."""
    # Hide both streams from Ansible, which would consume requests and write
    # between the responses.
    calls, responses = os.fdopen(os.dup(0)), os.fdopen(os.dup(1), 'w')
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    en.set_config(ansible_stdout='classic', ansible_forks=16)
    with contextlib.ExitStack() as stack:
        experiment = Experiment(testbed, directory, stack)
        for name, *arguments in map(json.loads, calls):
            target = (
                experiment if hasattr(experiment, name) else experiment.links
            )
            try:
                response = {'result': getattr(target, name)(*arguments)}
            except Exception as error:
                traceback.print_exc()
                response = {'error': f'{type(error).__name__}: {error}'[:600]}
            print(json.dumps(response), file=responses, flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        'command',
        choices=('serve', 'release'),
        help='serve: handle JSON requests from standard input; release: '
        'release the reserved machines',
    )
    parser.add_argument('testbed', type=Path)
    parser.add_argument(
        'directory',
        type=Path,
        nargs='?',
        help='working directory, required by serve',
    )
    options = parser.parse_args()
    testbed = yaml.safe_load(options.testbed.read_text())
    if options.command == 'serve':
        serve(testbed, options.directory)
    elif testbed['provider'] != OURS:
        provider(testbed).destroy()


if __name__ == '__main__':
    main()
