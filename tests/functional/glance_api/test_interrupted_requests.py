# SPDX-License-Identifier: Apache-2.0
"""Glance requests that make several metadata writes, interrupted after each.

After every crash, the image can be listed, shown and deleted, an active image
can be downloaded, and purging it frees its data.
"""

import contextlib
import itertools
import uuid

import httpx
import pytest

from tests.support.sites.labs import (
    Client,
    Lab,
    collect,
    empty_trash,
    figures,
    restart_with,
    wait,
)

pytestmark = pytest.mark.real_servers

DATA = bytes(range(256)) * 40


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('crashes') / 'lab')
    deployment.workers = 1
    deployment.up(['paris'], apis=[])
    control = str(deployment.directory / 'writes')
    setup = (
        'from tests.support.sites import crashes; '
        f'crashes.install({control!r})'
    )
    restart_with(deployment, 'paris', 'glance-api', setup)
    yield deployment
    deployment.down()


@pytest.fixture
def user(lab):
    return Client(lab, 'paris')


@contextlib.contextmanager
def crash_after(lab, writes):
    """Yield a function that returns True once the crash has happened."""
    control = lab.directory / 'writes'
    control.write_text(str(writes))
    try:
        yield control.with_suffix('.hit').exists
        # A failed import reverts its steps, which a dead process could not
        # do. Those writes must fail too.
        wait(lambda: not control.with_suffix('.task').exists(), 120)
    finally:
        for path in lab.directory.glob('writes*'):
            path.unlink()


def create(user, image, has_crashed):
    formats = {'disk_format': 'raw', 'container_format': 'bare'}
    user.http.post('/v2/images', json={'id': image, 'tags': ['a'], **formats})


def update(user, image, has_crashed):
    user.patch(
        image,
        {'op': 'add', 'path': '/name', 'value': 'new'},
        {'op': 'add', 'path': '/tags', 'value': ['new']},
    )


def import_(user, image, has_crashed):
    method = {'method': {'name': 'glance-direct'}}
    user.http.post(f'/v2/images/{image}/import', json=method)

    def has_succeeded():
        tasks = user.http.get(f'/v2/images/{image}/tasks').json()['tasks']
        return [task['status'] for task in tasks] == ['success']

    wait(lambda: has_crashed() or has_succeeded(), 120)


# Name -> (state of the image before the request, the request).
REQUESTS = {
    'create': (None, create),
    'upload': ('queued', lambda user, image, _: user.upload(image, DATA)),
    'stage': ('queued', lambda user, image, _: user.stage(image, DATA)),
    'import': ('uploading', import_),
    'update': ('active', update),
    'delete': ('active', lambda user, image, _: user.delete(image)),
    'delete staged': ('uploading', lambda user, image, _: user.delete(image)),
}


def prepare(user, state):
    image = str(uuid.uuid4())
    if state is not None:
        user.create(id=image, data=DATA if state == 'active' else None)
    if state == 'uploading':
        assert user.stage(image, DATA).status_code == 204
    return image


def check_and_delete(user, image):
    shown = user.show(image)
    assert (image in user.listed()) == (shown is not None)
    if shown is None:
        return
    assert shown['status'] not in ('deleted', 'pending_delete')
    if shown['status'] == 'active':
        assert user.read(image).content == DATA
    assert user.delete(image).status_code == 204
    assert user.show(image) is None


def wait_until_freed(lab):
    empty_trash(lab, 'paris')
    wait(
        lambda: collect(lab, 'paris') and not figures(lab, 'paris').chunks, 60
    )


@pytest.mark.parametrize('name', REQUESTS)
def test_p1_a_request_is_interrupted_after_each_write(lab, user, name):
    state, request = REQUESTS[name]
    for writes in itertools.count():
        image = prepare(user, state)
        with crash_after(lab, writes) as has_crashed:
            request(user, image, has_crashed)
            is_complete = not has_crashed()
        check_and_delete(user, image)
        if is_complete:
            break
    assert writes > 0
    wait_until_freed(lab)


def test_p1_glance_is_killed_during_a_delete(lab, user):
    """The first write is that of the location, the second the deletion."""
    image = prepare(user, 'active')
    with crash_after(lab, 1):
        (lab.directory / 'writes.kill').touch()
        with pytest.raises(httpx.TransportError):
            user.delete(image)
    assert user.show(image)['status'] == 'active'
    check_and_delete(user, image)
    wait_until_freed(lab)


def test_p1_a_namespace_is_interrupted_after_each_write(lab):
    admin = Client(lab, 'paris', 'root:demo:admin').http
    namespaces = '/v2/metadefs/namespaces'
    content = {
        'properties': {'a': {'title': 'a', 'type': 'string'}},
        'objects': [{'name': 'b'}],
        'tags': [{'name': 'c'}],
        'resource_type_associations': [{'name': 'OS::Glance::Image'}],
    }
    for writes in itertools.count():
        name = f'namespace-{writes}'
        with crash_after(lab, writes) as has_crashed:
            admin.post(namespaces, json={'namespace': name, **content})
            admin.delete(f'{namespaces}/{name}')
            is_complete = not has_crashed()
        listed = admin.get(namespaces)
        assert listed.status_code == 200
        if f'"{name}"' in listed.text:
            assert admin.get(f'{namespaces}/{name}').status_code == 200
            assert admin.delete(f'{namespaces}/{name}').status_code == 204
        if is_complete:
            break
    assert writes > 2
