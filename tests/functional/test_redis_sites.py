# SPDX-License-Identifier: Apache-2.0
"""Sites with a Redis each, stock glance-api processes, agents and the real
client: conflicts, audits and site retirement as an operator sees them.
"""

import json
import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.support.labs import Client, Lab, ask_agent, command, openstack, wait


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('redis-lab'))
    deployment.up(['paris', 'rennes', 'nantes'], metadata='redis')
    yield deployment
    deployment.down()


@pytest.fixture(scope='module')
def sites(lab):
    return [Client(lab, site) for site in lab.sites]


def geo(lab, site, *arguments):
    return json.loads(
        command(lab, site, 'glance-geo', *arguments, '-f', 'json')
    )


def test_an_image_reaches_every_site(sites):
    paris, rennes, nantes = sites
    image = paris.create(data=b'bits' * 100_000)
    for client in (rennes, nantes):
        client.wait_active(image)
        assert client.read(image).content == b'bits' * 100_000


def test_p3_a_dead_redis_is_503_and_comes_back_without_a_restart(lab, sites):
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


def test_p4_a_conflict_is_shown_to_the_owner_and_resolved(lab, sites):
    paris, rennes, _ = sites
    image = paris.create(name='first')
    wait(lambda: rennes.show(image))
    lab.isolate('paris')
    paris.set(image, name='by-paris')
    rennes.set(image, name='by-rennes')
    lab.heal()
    for client in (paris, rennes):
        wait(lambda user=client: 'os_geo_conflicts' in user.show(image))
    conflicts = json.loads(paris.show(image)['os_geo_conflicts'])
    assert {v['site']: v['value'] for v in conflicts['name']} == {
        'paris': 'by-paris',
        'rennes': 'by-rennes',
    }
    shown = json.loads(
        openstack(lab, 'rennes', 'image', 'show', image, '-f', 'json')
    )
    assert 'by-paris' in json.dumps(shown['properties']['os_geo_conflicts'])
    rows = geo(lab, 'paris', 'conflicts', 'show', image)
    assert {row['site'] for row in rows} == {'paris', 'rennes'}
    # The owner resolves it with a normal update; the property is not stored.
    rennes.set(image, name='settled')
    for client in sites:
        wait(lambda client=client: client.show(image)['name'] == 'settled')
        assert 'os_geo_conflicts' not in client.show(image)


def test_p4_an_image_is_restored_after_a_delete_update_conflict(lab, sites):
    paris, rennes, _ = sites
    data = b'precious' * 50_000
    image = paris.create(name='x', data=data, note='kept')
    rennes.wait_active(image)
    assert rennes.read(image).content == data
    lab.isolate('paris')
    assert paris.delete(image).status_code == 204
    rennes.set(image, name='still in use')
    lab.heal()
    wait(lambda: rennes.show(image) is None)
    wait(
        lambda: (
            (image, 'still in use', ['rennes'])
            in [
                (row['id'], row['name'], row['kept_at'])
                for row in geo(lab, 'paris', 'trash', 'list')
            ]
        )
    )
    command(lab, 'rennes', 'glance-geo', 'store', 'gc')
    fresh = command(
        lab,
        'paris',
        'glance-geo',
        'trash',
        'restore',
        image,
        '-f',
        'value',
        '-c',
        'id',
    ).strip()
    assert fresh != image
    again = command(
        lab, 'paris', 'glance-geo', 'trash', 'restore', image, check=False
    )
    assert f'already restored as {fresh}' in again.stderr
    rennes.wait_active(fresh)
    shown = rennes.show(fresh)
    assert (shown['visibility'], shown['note'], shown['status']) == (
        'private',
        'kept',
        'active',
    )
    assert rennes.read(fresh).content == data
    paris.wait_active(fresh)
    assert paris.read(fresh).content == data


def test_p7_certificates_are_reloaded_on_sighup(lab):
    """systemd sends this signal on reload; nothing is restarted."""
    from geolab import processes

    out = lab.directory / 'renewed'
    (row,) = geo(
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
    (agent,) = (
        pid
        for pid, role in processes.running(lab.directory).items()
        if role == 'paris/agent'
    )
    os.kill(agent, signal.SIGHUP)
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
                for row in geo(lab, 'rennes', 'site', 'list')
            }['paris']
            == 19
        )
    )
    result = command(lab, 'rennes', 'glance-geo', 'check', check=False)
    assert result.returncode == 1
    assert 'certificate of site paris expires in 19 days' in result.stdout


def test_p4_audits_find_nothing_between_healthy_sites(lab, sites):
    wait(
        lambda: (
            len({json.dumps(c.listed(), sort_keys=True) for c in sites}) == 1
        )
    )
    rows = geo(lab, 'paris', 'audit')
    # The row of the local site describes the audit of its own index.
    assert {row['site'] for row in rows} == {'paris', 'rennes', 'nantes'}
    assert all(
        row['compared'] and not row['removed'] and not row['error']
        for row in rows
    ), rows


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
    lab.heal()
    wait(
        lambda: (
            {
                row['site']: row['state']
                for row in geo(lab, 'rennes', 'site', 'list')
            }['nantes']
            == 'retired'
        )
    )
    wait(
        lambda: any(
            'bootstrap' in (row['error'] or '')
            for row in geo(lab, 'nantes', 'site', 'list')
        )
    )
    assert paris.show(alone) is None
    file = str(lab.directory / 'unseen.geo')
    assert 'stop' in bootstrap_nantes(lab, file=file)
    for role in ('agent', 'glance-api'):
        lab.kill('nantes', role)
    # Neither its key nor readmission alone lets it rejoin.
    assert 'site admit nantes' in bootstrap_nantes(lab, file=file)
    assert geo(lab, 'paris', 'site', 'admit', 'nantes') == {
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
    from glance_geo.operations import record_files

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
    assert geo(lab, 'nantes', 'metadata', 'import', file)['changed'] == 1
    wait(lambda: paris.show(alone))
    wait(
        lambda: (
            {
                row['site']: row['state']
                for row in geo(lab, 'paris', 'site', 'list')
            }['nantes']
            == 'alive'
        )
    )
