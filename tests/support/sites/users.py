# SPDX-License-Identifier: Apache-2.0
"""A user of the real ``openstack`` and our plugin, in a lab with Keystone."""

import json
import shlex

from geolab import processes

from tests.support.sites import labs
from tests.support.sites.terminals import Terminal

LONG_WAIT = '--wait-timeout 180'


class User:
    """Runs ``openstack`` command lines at paris.

    :ivar at: site -> an HTTP client of the same user
    """

    def __init__(self, lab, name):
        self._lab, self._name = lab, name
        self.at = {site: labs.signed_in(lab, site, name) for site in lab.sites}

    def _command(self, line, variables):
        argv, environment = self._lab.command(
            'paris', ['openstack', *shlex.split(line)], self._name
        )
        # On a busy machine a site that is slow must not count as down.
        return argv, {**environment, 'OS_SCOPE_TIMEOUT': '120', **variables}

    def run(self, line, code=0, **variables):
        """Run a command, assert its exit status, and return the process."""
        done = processes.run(*self._command(line, variables))
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def json(self, line, code=0, **variables):
        """Run a command with ``-f json``; return the parsed output."""
        done = self.run(f'{line} -f json', code, **variables)
        return json.loads(done.stdout)

    def terminal(self, line):
        """Start a command on a terminal."""
        return Terminal(*self._command(line, {}))

    def image(self, name, data=b'data', **values):
        """Make an image at paris; return its id once all sites know it."""
        image = self.at['paris'].create(name, data, **values)
        for client in self.at.values():
            client.wait_active(image)
        return image

    def replica_state(self, site, image):
        """Return the state of a site's replica, as that site reports it."""
        response = self.at[site].http.get(f'/v2/geo/images/{image}/replicas')
        rows = response.json()['replicas']
        return next(row['state'] for row in rows if row['site'] == site)
