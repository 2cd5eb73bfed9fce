# SPDX-License-Identifier: Apache-2.0
"""Real sites with a Redis each: outages, certificates and site retirement."""

import json
import os
import shutil
import signal
from pathlib import Path

import pytest

from glance_geo.operations import record_files
from tests.support.sites.labs import ask_agent, command, geo_json, serve, wait

pytestmark = pytest.mark.real_servers


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(
        tmp_path_factory.mktemp('lab'),
        ['paris', 'rennes', 'nantes'],
        metadata='redis',
    )


def test_p3_a_dead_redis_is_503_and_recovers_without_a_restart(lab, sites):
    paris, rennes, _ = sites
    image = paris.create(name='kept')
    lab.kill('paris', 'redis')
    answer = paris.http.get(f'/v2/images/{image}')
    assert answer.status_code == 503, answer.text
    assert answer.headers['Retry-After'] and 'unavailable' in answer.text
    assert rennes.http.get('/v2/images').status_code == 200
    lab.start('paris', 'redis')
    wait(lambda: paris.show(image))
    other = paris.create(name='after')
    wait(lambda: rennes.show(other))


def test_p7_certificates_are_reloaded_on_sighup(lab):
    """systemd sends this signal on reload; nothing is restarted."""
    out = lab.directory / 'renewed'
    (row,) = geo_json(
        lab,
        'paris',
        'keys',
        'renew',
        'paris',
        '--ca-dir',
        str(lab.directory / 'ca'),
        '--dir',
        str(out),
        '--days',
        '20',
    )
    for file in ('site.key', 'site.crt'):
        shutil.copy(
            Path(row['directory']) / file,
            lab.directory / 'paris' / 'etc' / 'keys',
        )
    os.kill(lab.main_pid('paris', 'agent'), signal.SIGHUP)
    wait(
        lambda: (
            ask_agent(lab, 'paris', '/status')['certificate']['days_left']
            == 19
        )
    )
    wait(
        lambda: (
            {
                row['site']: row['certificate_days_left']
                for row in geo_json(lab, 'rennes', 'site', 'list')
            }['paris']
            == 19
        )
    )
    result = command(lab, 'rennes', 'glance-geo', 'check', check=False)
    assert result.returncode == 1
    assert 'certificate of site paris expires in 19 days' in result.stdout


def bootstrap_nantes(lab, *, file):
    """Bootstrap nantes from paris; return the result, or the error text."""
    result = command(
        lab,
        'nantes',
        'glance-geo',
        'site',
        'bootstrap',
        '--from',
        'paris',
        '--export',
        file,
        '-f',
        'json',
        check=False,
    )
    return result.stderr if result.returncode else json.loads(result.stdout)


def test_p7_a_site_retires_is_refused_admitted_and_bootstraps(lab, sites):
    paris, rennes, nantes = sites
    lab.isolate('nantes')
    alone = nantes.create(name='only at nantes')
    refused = command(
        lab, 'paris', 'glance-geo', 'site', 'retire', 'nantes', check=False
    )
    assert refused.returncode == 1 and '--force' in refused.stderr
    command(lab, 'paris', 'glance-geo', 'site', 'retire', 'nantes', '--force')
    # Until rennes knows of the retirement, it accepts the writes of nantes.
    wait(
        lambda: (
            {
                row['site']: row['state']
                for row in geo_json(lab, 'rennes', 'site', 'list')
            }['nantes']
            == 'retired'
        )
    )
    lab.heal()
    wait(
        lambda: any(
            'bootstrap' in (row['error'] or '')
            for row in geo_json(lab, 'nantes', 'site', 'list')
        )
    )
    assert paris.show(alone) is None
    file = str(lab.directory / 'unseen.geo')
    assert 'stop' in bootstrap_nantes(lab, file=file)
    for role in ('agent', 'glance-api'):
        lab.kill('nantes', role)
    # Neither its key nor readmission alone lets it rejoin.
    assert 'site admit nantes' in bootstrap_nantes(lab, file=file)
    assert geo_json(lab, 'paris', 'site', 'admit', 'nantes') == {
        'site': 'nantes',
        'state': 'admitted',
    }
    assert 'revoked' in bootstrap_nantes(lab, file=file)
    command(
        lab,
        'paris',
        'glance-geo',
        'site',
        'init',
        'nantes',
        '--ca-dir',
        str(lab.directory / 'ca'),
        '--dir',
        str(lab.directory / 'nantes' / 'etc' / 'keys'),
        '--address',
        '127.0.0.1',
        '--overwrite',
    )
    result = bootstrap_nantes(lab, file=file)
    assert result['differing'] == 0
    exported = [record for record in record_files.read(file)[1]]
    assert [record.id for record in exported] == [alone], exported
    for role in ('agent', 'glance-api'):
        lab.start('nantes', role)
    wait(
        lambda: (
            len({json.dumps(c.listed(), sort_keys=True) for c in sites}) == 1
        )
    )
    assert nantes.show(alone) is None
    # Records that only this site had can be imported from the export.
    merged = geo_json(lab, 'nantes', 'backup', 'restore', file, '--merge')
    assert merged['changed'] == 1
    wait(lambda: paris.show(alone))
    wait(
        lambda: (
            {
                row['site']: row['state']
                for row in geo_json(lab, 'paris', 'site', 'list')
            }['nantes']
            == 'alive'
        )
    )
