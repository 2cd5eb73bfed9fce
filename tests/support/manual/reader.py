# SPDX-License-Identifier: Apache-2.0
"""Follow the operator guide by running exactly the commands that it shows."""

import re
import time
from concurrent import futures
from pathlib import Path

from tests.support.manual import documents
from tests.support.sites import machines

FIRST = ('paris', 'rennes', 'nantes')
_SOON = 300  # seconds
# Turns the source tree into a later release, by prefixing its version with 1.
NEW_RELEASE = """
sed -Ei 's/^version = "?/&1/' ~/glance_geo/{setup.cfg,client/pyproject.toml}
"""
# The prerequisites that the guide lists before its first step.
_GIVEN = """
git init --quiet ~/glance_geo
git -C ~/glance_geo add .
git -C ~/glance_geo -c user.name=Reader -c user.email=reader@example.org \
    commit --quiet --message 'A release'
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys
echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > ~/.ssh/known_hosts
"""


class Reader:
    """Runs the guide on machines, and writes ``directory/transcript.txt``.

    :ivar sites: the running machines, by name
    :ivar layers: the overlay layers of a machine after the guide's first step
    """

    def __init__(self, network: machines.Network, directory: Path):
        self._network, self._directory = network, directory
        self.sites: dict[str, machines.Machine] = {}
        self.layers = [machines.debian()]

    def _machine(self, network, number, name, directory):
        # The medium that is carried from site to site.
        (self._directory / 'usb').mkdir(exist_ok=True)
        runs = ['--boot', f'--bind={self._directory}/usb:/media/usb']
        backup_disk = self._directory / f'backup-{name}'
        backup_disk.mkdir(exist_ok=True)
        runs.append(f'--bind={backup_disk}:/mnt/backup')
        return machines.Machine(
            network, number, name, self.layers, directory, runs
        )

    def install_debians(self, step: documents.Block) -> None:
        """Run the step that installs Debian packages, and cache the layer."""

        def make(directory):
            # A stopped machine keeps its address until its network is closed.
            with machines.Network() as network:
                self.type(
                    step, self._machine(network, 1, 'template', directory)
                )

        recipe = self.layers[0].name + step.text
        self.layers.insert(0, machines.cached(recipe, make))

    def template(self) -> machines.Machine:
        """Return a machine with the source code, as a template for sites.

        Stop the machine before starting sites from it.
        """
        machine = self._machine(
            self._network, 101, 'template', self._directory / 'template'
        )
        machines.copy_source(machine.path('/root/glance_geo'))
        machine.check_output(_GIVEN)
        self.layers.insert(0, machine.disk)
        return machine

    def start_machine(self, site: str) -> None:
        """Start the machine of one more site, at the next address."""
        self.sites[site] = self._machine(
            self._network, len(self.sites) + 1, site, self._directory / site
        )

    def follow(self, steps, everywhere=FIRST) -> None:
        """Run each step at the sites that its caption names.

        :param everywhere: the sites that "At every site" means
        """
        assert steps
        for step in steps:
            where = step.caption.removeprefix('At ')
            named = re.split(', | and ', where)
            sites = everywhere if where == 'every site' else named
            with futures.ThreadPoolExecutor() as terminals:
                typing = [
                    terminals.submit(self.type, step, self.sites[site])
                    for site in sites
                ]
            for future in typing:
                future.result()

    def type(self, step: documents.Block, machine: machines.Machine) -> None:
        """Run a step. Retry only if its output's caption mentions a wait."""
        began = time.monotonic()
        may_retry = step.prints and step.prints.caption.endswith('wait')
        while True:
            done = machine.run(step.text, step.online)
            took = time.monotonic() - began
            entry = (
                f'### {step.place} at {machine.name}: exit code '
                f'{done.returncode} after {took:.0f} s\n{step.text}'
                f'---\n{done.stdout}{done.stderr}\n'
            )
            with (self._directory / 'transcript.txt').open('a') as transcript:
                transcript.write(entry)
            if done.returncode == 0 and step.fits(done.stdout):
                return
            assert may_retry and took < _SOON, (
                entry + machine.run('journalctl --lines 15').stdout
            )
            time.sleep(5)
