# SPDX-License-Identifier: Apache-2.0
"""P4 between releases of Glance, and between releases of glance_geo: at two
sites of one cloud, and at one site that is being upgraded."""

import itertools

import pytest
from geolab import services

from tests.releases import series
from tests.support.servers import servers
from tests.support.sites import previous_release
from tests.support.sites.labs import Client, Lab, command, wait

pytestmark = pytest.mark.long

ADMIN = 'root:admin:admin'
MEMBER = 'another-project'
_SECONDS = 120


@pytest.fixture
def lab(tmp_path):
    deployment = Lab(tmp_path / 'lab')
    deployment.workers = 1
    yield deployment
    deployment.down()


def ask(client, method, path, **options):
    answer = client.http.request(method, f'/v2/{path}', **options)
    assert answer.is_success, answer.text
    return answer.json() if answer.content else None


def is_shown_identically(one, other, path):
    answers = [client.http.get(f'/v2/{path}') for client in (one, other)]
    if any(answer.status_code == 404 for answer in answers):
        return False  # not replicated yet

    def shown(answer):
        return answer.raise_for_status().json()

    return shown(answers[0]) == shown(answers[1])


def images(writer, other, rng):
    """Create every format that the writer supports; the other site renames."""
    formats = ask(writer, 'GET', 'schemas/image')['properties']['disk_format']
    created = [
        writer.create(
            disk_format=disk_format, tags=['a'], hw_of_tomorrow='kept'
        )
        for disk_format in filter(None, formats['enum'])
    ]
    data = rng.randbytes(3_000_000)
    created.append(writer.create(data=data))
    ask(
        writer,
        'POST',
        f'images/{created[-1]}/members',
        json={'member': MEMBER},
    )
    other.wait_active(created[-1])
    assert other.read(created[-1]).content == data
    for image in created:
        wait(lambda its=image: other.show(its), _SECONDS)
        before = writer.show(image)
        other.set(image, name='renamed')
        wait(lambda its=image: writer.show(its)['name'] == 'renamed', _SECONDS)
        after = writer.show(image)
        changed = {
            k for k in {*before, *after} if before.get(k) != after.get(k)
        }
        views = {'os_geo_home', 'os_geo_availability'}
        assert changed - views <= {'name', 'updated_at'}
    member = f'images/{created[-1]}/members/{MEMBER}'
    wait(lambda: is_shown_identically(writer, other, member), _SECONDS)
    ask(other, 'PUT', member, json={'status': 'accepted'})
    wait(lambda: ask(writer, 'GET', member)['status'] == 'accepted', _SECONDS)
    assert other.delete(created[-1]).status_code == 204
    wait(lambda: writer.show(created[-1]) is None, _SECONDS)


def metadefs(writer, other, rng):
    name = f'Test::{rng.getrandbits(32)}'
    path = f'metadefs/namespaces/{name}'
    cores = {'cores': {'title': 'Cores', 'type': 'integer', 'minimum': 1}}
    namespace = {
        'namespace': name,
        'properties': cores,
        'objects': [{'name': 'cpu', 'properties': cores}],
        'tags': [{'name': 'fast'}],
        'resource_type_associations': [{'name': 'OS::Glance::Image'}],
    }
    ask(writer, 'POST', 'metadefs/namespaces', json=namespace)
    wait(lambda: is_shown_identically(writer, other, path), _SECONDS)
    before = ask(writer, 'GET', path)
    ask(other, 'PUT', path, json={'namespace': name, 'description': 'seen'})
    wait(lambda: 'description' in ask(writer, 'GET', path), _SECONDS)
    after = ask(writer, 'GET', path)
    assert all(after[part] == before[part] for part in namespace)


def tasks(writer, other, rng):
    image, data = writer.create(), rng.randbytes(100_000)
    kind = {'Content-Type': 'application/octet-stream'}
    ask(writer, 'PUT', f'images/{image}/stage', content=data, headers=kind)
    body = {'method': {'name': 'glance-direct'}}
    ask(writer, 'POST', f'images/{image}/import', json=body)

    def has_ended():
        response = other.http.get(f'/v2/images/{image}/tasks')
        task_list = response.json()['tasks'] if response.is_success else ()
        return [task['status'] for task in task_list] == ['success']

    wait(has_ended, _SECONDS)
    other.wait_active(image)
    assert other.read(image).content == data


def exchange(older, newer, rng):
    for kind in (images, metadefs, tasks):
        kind(newer, older, rng)
        kind(older, newer, rng)


def test_p4_sites_of_the_oldest_and_the_newest_make_one_cloud(lab, rng):
    oldest, *_, newest = series.GLANCE
    lab.code = {
        'paris': series.environment(oldest),
        'rennes': series.environment(newest),
    }
    lab.up(list(lab.code))
    exchange(*(Client(lab, site, ADMIN) for site in lab.code), rng)


@pytest.mark.parametrize('old, new', itertools.pairwise(series.GLANCE))
def test_p4_two_releases_share_a_redis_during_an_upgrade(lab, old, new, rng):
    lab.code = {'paris': series.environment(old)}
    lab.up(['paris'], metadata='redis')
    address = f'127.0.0.1:{servers.free_port()}'
    gunicorn = str(series.environment(new) / 'bin/gunicorn')
    argv = [gunicorn, '--threads=8', '--timeout=600', f'--bind={address}']
    lab.spawn(
        'paris', 'new', [*argv, services.APPLICATION], lab.environment('paris')
    )
    site = {'endpoint': f'http://{address}'}
    lab.wait('paris', 'new', lambda: services.api_responds(site))
    older, newer = Client(lab, 'paris', ADMIN), Client(lab, 'paris', ADMIN)
    newer.http.base_url = site['endpoint']
    exchange(older, newer, rng)


def runs_previous_release(client):
    """Only release 0.10.0 accepts this filter."""
    return client.http.get('/v2/images?os_geo_home=paris').is_success


def restart(lab, site):
    for role in ('agent', 'glance-api'):
        lab.kill(site, role)
    for role in ('agent', 'glance-api'):
        lab.start(site, role)


def evict_under_a_lease(lab, home, other, rng):
    """Evict a replica at the other site, and return (image ID, data)."""
    data = rng.randbytes(500_000)
    image = home.create(data=data)
    other.wait_active(image)
    assert other.read(image).content == data
    evict = (lab, other.site, 'glance-geo', 'image', 'evict', image)
    wait(lambda: not command(*evict, check=False).returncode, _SECONDS)
    return image, data


@pytest.mark.parametrize('old_site', ['paris', 'rennes'], ids=['core', 'edge'])
def test_p4_a_site_with_the_previous_glance_geo_is_upgraded(
    lab, old_site, tmp_path, rng
):
    lab.code = {old_site: previous_release.unpack(tmp_path)}
    lab.up(['paris', 'rennes'])
    (new_site,) = lab.sites.keys() - {old_site}
    older, newer = Client(lab, old_site, ADMIN), Client(lab, new_site, ADMIN)
    assert runs_previous_release(older) and not runs_previous_release(newer)
    exchange(older, newer, rng)
    stored = [
        evict_under_a_lease(lab, older, newer, rng),
        evict_under_a_lease(lab, newer, older, rng),
    ]
    # One site is upgraded, and 0.10.0 opens the data of the other.
    code = lab.code.pop(old_site)
    restart(lab, old_site)
    lab.code[new_site] = code
    restart(lab, new_site)
    assert runs_previous_release(newer) and not runs_previous_release(older)
    for image, data in stored:
        assert older.read(image).content == newer.read(image).content == data
    evict_under_a_lease(lab, older, newer, rng)
    evict_under_a_lease(lab, newer, older, rng)
