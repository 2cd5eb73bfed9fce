# SPDX-License-Identifier: Apache-2.0
"""Sites of glance_geo on the machines of any provider of EnOSlib.

Runs in the evaluation's environment. "tools/study wan --testbed" starts it as
"serve", and calls it with a line of JSON at a time.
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


def provider(described):
    """Return a provider of EnOSlib's, such as ``G5k``; nothing is reserved."""
    name = described['provider']
    if not hasattr(en, f'{name}Conf'):
        raise ValueError(f'EnOSlib has no provider {name}, or lacks its extra')
    kind = getattr(en, f'{name}Conf')
    return getattr(en, name)(kind.from_dictionary(described['configuration']))


class Experiment:
    """One cloud. What it does is undone when ``stack`` is closed; machines
    stay reserved, for the next.

    :param folder: has ``source.tar`` and the sites' authority ``ca``
    """

    def __init__(self, described, folder, stack):
        self._described, self._folder, self._stack = described, folder, stack
        self._variables = {
            'ansible_python_interpreter': '{{ geo_interpreter }}',
            'geo_files': str(folder),
            **described.get('variables', {}),
        }
        self.links = None

    def _machines(self, names, cc):
        if self._described['provider'] == OURS:
            given = self.links = Namespaces(self._folder, names, cc)
            self._stack.callback(given.destroy)
        else:
            given = provider(self._described)
        found = sorted(given.init()[0]['sites'], key=lambda host: host.alias)
        if len(found) < len(names):
            raise ValueError(
                f'{len(found)} machines have the role "sites": too few'
            )
        # Machines that are named after sites become those.
        named = {host.alias: host for host in found}
        others = (host for host in found if host.alias not in names)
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
        done = en.run_command(
            command, roles=self._roles, extra_vars=self._variables, raw=True
        )
        said = {each.host: each.stdout for each in done}
        return {site: said[host.alias] for site, host in self._hosts.items()}

    def processor_times(self):
        lines = self._everywhere('head -1 /proc/stat').values()
        return [measuring.ticks(line) for line in lines]


def serve(described, folder):
    """Answer calls until the input ends."""
    # Ansible would read the calls, and write among the answers.
    calls, answers = os.fdopen(os.dup(0)), os.fdopen(os.dup(1), 'w')
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    en.set_config(ansible_stdout='classic', ansible_forks=16)
    with contextlib.ExitStack() as stack:
        experiment = Experiment(described, folder, stack)
        for name, *arguments in map(json.loads, calls):
            asked = (
                experiment if hasattr(experiment, name) else experiment.links
            )
            try:
                answer = {'result': getattr(asked, name)(*arguments)}
            except Exception as error:
                traceback.print_exc()
                answer = {'error': f'{type(error).__name__}: {error}'[:600]}
            print(json.dumps(answer), file=answers, flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        'command',
        choices=('serve', 'release'),
        help='release: give the machines back',
    )
    parser.add_argument('testbed', type=Path)
    parser.add_argument('folder', type=Path, nargs='?', help='for serve')
    options = parser.parse_args()
    described = yaml.safe_load(options.testbed.read_text())
    if options.command == 'serve':
        serve(described, options.folder)
    elif described['provider'] != OURS:
        provider(described).destroy()


if __name__ == '__main__':
    main()
