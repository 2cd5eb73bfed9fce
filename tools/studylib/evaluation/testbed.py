# SPDX-License-Identifier: Apache-2.0
"""A cloud on machines that EnOSlib provides.

This module sends commands to ``tools/enos/experiment.py``, which runs in the
evaluation's own virtual environment.
"""

import json
import os
import subprocess

from geolab import environments, keystone, planning, processes

from glance_geo.replication.pki import ca
from studylib.evaluation import rally
from studylib.evaluation.clouds import Cloud

_EXPERIMENT = environments.TOP / 'tools' / 'enos' / 'experiment.py'


class Testbed(Cloud):
    """Each site is a machine. They run the last commit of this checkout."""

    _process: subprocess.Popen | None = None

    def _ask(self, *call):
        process = self._process
        assert process and process.stdin and process.stdout
        print(json.dumps(call), file=process.stdin, flush=True)
        answer = json.loads(process.stdout.readline() or '{"error": "ended"}')
        if 'error' in answer:
            raise processes.LabError(f'testbed, {call[0]}: {answer["error"]}')
        return answer['result']

    def up(self):
        logs, programs = self.directory / 'enos' / 'log', rally.programs()
        logs.mkdir(parents=True)
        ca.create_authority(self.directory / 'ca')
        source = self.directory / 'source.tar'
        processes.check(
            ['git', '-C', environments.TOP, 'archive', '-o', source, 'HEAD']
        )
        with open(logs / 'experiment.log', 'w') as log:
            self._process = subprocess.Popen(
                [
                    programs / 'python',
                    _EXPERIMENT,
                    'serve',
                    str(self.settings.testbed),
                    self.directory,
                ],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env={**os.environ, 'PATH': f'{programs}:{os.environ["PATH"]}'},
                start_new_session=True,  # It must survive Ctrl-C to clean up.
            )
        addresses = self._ask(
            'up', self.names, self._options, self.settings.cc
        )
        plan = planning.hosts(addresses)
        if 'keystone' in self._options:
            keystone.add_to_plan(plan, self._options['keystone'])
        self.sites = plan['sites']

    def down(self):
        if self._process:
            # It shuts down at the end of its input.
            self._process.communicate()
            self._process = None

    def shape(self, rtt=0.0, loss=0.0):
        self._ask('shape', rtt / 2, loss, self.settings.rate if rtt else 0)

    def isolate(self, site):
        self._ask('isolate', site)

    def heal(self):
        self._ask('heal')

    def sent(self):
        return self._ask('sent')

    def processor_times(self):
        return self._ask('processor_times')
