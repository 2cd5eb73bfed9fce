# SPDX-License-Identifier: Apache-2.0
"""A user of the real ``openstack`` and our plugin, in a lab with Keystone."""

import json
import shlex

from geolab import processes

from tests.support import labs
from tests.support.terminals import Terminal

PATIENT = '--wait-timeout 180'


class User:
    """Types command lines at paris.

    :ivar at: site -> a plain client of the same user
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
        """Run a command, which must end with a code; return the process."""
        done = processes.run(*self._command(line, variables))
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def json(self, line, code=0, **variables):
        """Return what a command gives to programs."""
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

    def held(self, site, image):
        """Return the state of a site's copy, as the site itself says it."""
        found = self.at[site].http.get(f'/v2/geo/images/{image}/replicas')
        rows = found.json()['replicas']
        return next(row['state'] for row in rows if row['site'] == site)
