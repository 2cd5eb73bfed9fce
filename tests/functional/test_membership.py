# SPDX-License-Identifier: Apache-2.0
"""A site joins and leaves by commands, with no restart of other sites."""

import json
import re

import pytest

from glance_geo.replication.pki import ca
from tests.support.labs import Lab, command, geo_json, wait

SITES = ('paris', 'rennes')


class Agents(Lab):
    """A lab that remembers the output of its commands.

    :ivar outputs: the last output of each join-related command, by its name
    """

    outputs = {}

    def run_geo(self, site, *arguments):
        self.outputs[arguments[1]] = super().run_geo(site, *arguments)
        return self.outputs[arguments[1]]


@pytest.fixture
def quiet(tmp_path):
    deployment = Agents(tmp_path / 'lab')
    deployment.workers = 1
    deployment.up(SITES, cores=SITES, apis=[])
    yield deployment
    deployment.down()


def states(lab, site):
    return {
        row['site']: row['state']
        for row in geo_json(lab, site, 'site', 'list')
    }


def test_a_site_joins_and_leaves_by_commands(quiet):
    quiet.join('lyon', by='paris')
    others = {'paris': 'alive', 'rennes': 'alive', 'lyon': 'alive'}
    for site in others:
        wait(
            lambda s=site: states(quiet, s) == {**others, s: 'this site'},
            60,
            f'site {site} does not find the others',
        )

    def is_described():
        listed = geo_json(quiet, 'paris', 'site', 'list')[0]
        return listed['rtt_ms'] and listed['release']

    # A site can answer before its record, with the release, has replicated.
    wait(is_described, 60)
    # A name can be used only once, and a token is valid for only one site.
    again = [
        *('glance-geo', 'site', 'invite', 'lyon', '--address', '127.0.0.1'),
        *('--ca-dir', str(quiet.directory / 'ca')),
    ]
    refused = command(quiet, 'rennes', *again, check=False)
    assert refused.returncode and 'site lyon already exists' in refused.stderr
    again[3] = 'metz'
    token = command(quiet, 'rennes', *again, '-f', 'value', '-c', 'token')
    quiet.kill('lyon', 'agent')
    refused = command(
        quiet, 'lyon', 'glance-geo', 'site', 'join', token, check=False
    )
    assert refused.returncode and 'invites site metz' in refused.stderr
    quiet.start('lyon', 'agent')

    def is_safe():
        done = command(
            quiet,
            'lyon',
            *'glance-geo site drain -f json'.split(),
            check=False,
        )
        return done.returncode == 0 and json.loads(done.stdout)['safe']

    wait(is_safe, 60)
    wait(lambda: states(quiet, 'paris')['lyon'] == 'leaving', 60)
    left = geo_json(quiet, 'lyon', 'site', 'leave')
    assert left['retired_by'] in SITES
    for site in SITES:
        wait(lambda s=site: states(quiet, s)['lyon'] == 'retired', 60)


@pytest.mark.long
def test_rejected_joins_explain_what_to_do(quiet):
    def refused(site, *arguments):
        """Return the one-line error with which a command fails."""
        done = command(
            quiet, site, 'glance-geo', 'site', *arguments, check=False
        )
        assert done.returncode and not done.stdout, done.stdout
        (line,) = done.stderr.splitlines()
        assert line.startswith('Error: ')
        return line.removeprefix('Error: ')

    def invite(name, ca_dir='ca'):
        return refused(
            'rennes',
            *('invite', name, '--address', '127.0.0.1', '--ca-dir'),
            str(quiet.directory / ca_dir),
        )

    ca.create_authority(quiet.directory / 'foreign')
    assert re.fullmatch(
        r'.*/foreign contains the CA "glance-geo authority \w+", '
        r'but site rennes trusts only '
        r'glance-geo authority \w+: specify the directory of a trusted CA',
        invite('metz', 'foreign'),
    )
    quiet.join('lyon', by='paris')
    wait(lambda: states(quiet, 'rennes').get('lyon') == 'alive', 60)
    assert invite('lyon') == 'site lyon already exists: use another name'
    # An attacker has a copy of the site's token.
    quiet.kill('lyon', 'agent')
    keys = quiet.directory / 'lyon' / 'etc' / 'keys'
    keys.rename(keys.with_name('own'))
    assert refused('lyon', 'join', quiet.outputs['invite']) == (
        'site paris: this invitation token for site lyon, or a newer one, was '
        'already used. If you did not use it, it may have been stolen: retire '
        'site lyon. Run "glance-geo site invite" to create a new token'
    )
    keys.with_name('own').rename(keys)
    quiet.start('lyon', 'agent')
    by = geo_json(quiet, 'lyon', 'site', 'leave')['retired_by']
    # The retired site restarts.
    quiet.kill('lyon', 'agent')
    quiet.start('lyon', 'agent')
    assert refused('lyon', 'drain') == (
        f'site lyon was retired at site {by}. To rejoin, run '
        f'"glance-geo site admit lyon" at site {by} or another core '
        f'site, create new keys for it on the host with the CA '
        f'("glance-geo site init lyon --overwrite"), and at lyon stop '
        f'glance-api and '
        f'glance-geo-agent, run "glance-geo site bootstrap --from {by}", and '
        f'start them again'
    )
    wait(lambda: states(quiet, 'rennes')['lyon'] == 'retired', 60)
    assert invite('lyon') == (
        'the name lyon belongs to a retired site: use another name, or '
        'readmit that site with "glance-geo site admit lyon"'
    )
