# SPDX-License-Identifier: Apache-2.0
"""Whatever fails, and wherever: what Glance answers has nothing of an error's
own text, which has paths, addresses and secrets.

Each of our errors, and what the system raises, is thrown under each request,
in process.
"""

import contextlib
import inspect
import json
import re
import sqlite3
from unittest import mock

import pytest
from glance.tests import functional

from glance_geo.core import errors, user_messages
from glance_geo.db.records.record_store import RecordStore
from glance_geo.plugins import geo_store
from glance_geo.store.chunks.references import References
from tests.support.agents import wait
from tests.support.glance_tests import OnGeo

POISON = (
    '/run/secret/agent.sock',
    '10.9.8.7',
    '_ssl.c:1007',
    's3cr3t',
    'SSLError',
)
TEXT = (
    'SSLError: [SSL: CERTIFICATE_VERIFY_FAILED] (_ssl.c:1007) at '
    'https://root:s3cr3t@10.9.8.7:9494, by /run/secret/agent.sock'
)
ADVICE = re.compile(r'\. (Try|Use|Contact|Download|Delete|Upload) ')
OCTETS = {'Content-Type': 'application/octet-stream'}
PATCH = {'Content-Type': 'application/openstack-images-v2.1-json-patch'}
SPACE = '/v2/metadefs/namespaces'


def kinds(above=errors.GeoError):
    """Return all errors of ours that are loaded."""
    return [
        above,
        *(kind for below in above.__subclasses__() for kind in kinds(below)),
    ]


def poisoned():
    """Return one of each, as if a library's text had got into it."""
    return [
        *(kind(TEXT) for kind in dict.fromkeys(kinds())),
        OSError(13, TEXT, '/run/secret/agent.sock'),
        ConnectionRefusedError(111, TEXT),
        sqlite3.OperationalError(TEXT),
        RuntimeError(TEXT),
        ValueError(TEXT),
    ]


@contextlib.contextmanager
def failing(error, targets):
    """Have calls raise an error."""
    with contextlib.ExitStack() as stack:
        for owner, name in targets:
            stack.enter_context(
                mock.patch.object(owner, name, side_effect=error)
            )
        yield


METADATA = [
    (RecordStore, name)
    for name, its in inspect.getmembers(RecordStore)
    if inspect.isfunction(its) and name[0] != '_'
]
BITS = [
    (geo_store, 'upload'),
    (geo_store.ImageReader, 'read'),
    (geo_store.ImageReader, 'manifest'),
    (References, 'queue_check'),
]


def of_bits(image, queued, staged):
    """Return (method, path, headers, body) of what users do with bits; the
    last ones are about an import that has failed."""
    return [
        ('GET', f'/v2/images/{image}/file', {}, b''),
        ('GET', f'/v2/images/{image}/file', {'Range': 'bytes=1-2'}, b''),
        ('PUT', f'/v2/images/{queued}/file', OCTETS, b'bits'),
        (
            'POST',
            f'/v2/images/{staged}/import',
            {},
            b'{"method": {"name": "glance-direct"}}',
        ),
        ('GET', f'/v2/images/{staged}/tasks', {}, b''),
        ('GET', f'/v2/images/{staged}', {}, b''),
        ('DELETE', f'/v2/images/{image}', {}, b''),
    ]


def of_metadata(image, queued, staged):
    """Return the same of what users do with metadata."""
    name = json.dumps([{'op': 'add', 'path': '/x', 'value': 'y'}])
    return [
        ('GET', '/v2/images', {}, b''),
        ('GET', f'/v2/images/{image}', {}, b''),
        ('GET', f'/v2/images/{image}/file', {}, b''),
        ('GET', f'/v2/images/{image}/members', {}, b''),
        ('GET', f'/v2/images/{image}/tasks', {}, b''),
        ('POST', '/v2/images', {}, b'{"name": "z"}'),
        ('PATCH', f'/v2/images/{image}', PATCH, name.encode()),
        ('POST', f'/v2/images/{image}/actions/deactivate', {}, b''),
        ('PUT', f'/v2/images/{image}/tags/t', {}, b''),
        ('PUT', f'/v2/images/{queued}/file', OCTETS, b'bits'),
        ('PUT', f'/v2/images/{queued}/stage', OCTETS, b'bits'),
        ('GET', SPACE, {}, b''),
        ('POST', SPACE, {}, b'{"namespace": "n"}'),
        ('GET', '/v2/tasks', {}, b''),
        ('DELETE', f'/v2/stores/store1/{image}', {}, b''),
        ('DELETE', f'/v2/images/{image}', {}, b''),
    ]


class Poisoned(OnGeo, functional.SynchronousAPIBase):
    """Puts all requests to a Glance in which something fails."""

    __test__ = False
    metadata_engine = 'memory'
    targets = ()
    step = 1
    """Each error is thrown under one request in so many."""

    def runTest(self):
        self.start_server(enable_cache=False)
        self.answers = []
        images = None
        for number, error in enumerate(poisoned()):
            # Where all of the metadata fails, nothing changes.
            if images is None or self.targets is BITS:
                images = self.make('file'), self.make(), self.make('stage')
            requests = self.requests(*images)
            for request in requests[number % self.step :: self.step]:
                with failing(error, self.targets):
                    self.ask(error, request)

    def make(self, bits=None):
        image = self.api_post(
            '/v2/images',
            json={
                'name': 'a',
                'disk_format': 'raw',
                'container_format': 'bare',
            },
        ).json['id']
        if bits is not None:
            answer = self.api_put(
                f'/v2/images/{image}/{bits}', data=b'bits', headers=OCTETS
            )
            assert answer.status_int == 204, answer.text
        return image

    def ask(self, error, request):
        method, path, headers, body = request
        if not headers and body:
            headers = {'Content-Type': 'application/json'}
        answer = self.api_request(method, path, headers, body)
        if path.endswith('/import'):
            wait(
                lambda: (
                    self.api_get(path.replace('import', 'tasks')).json[
                        'tasks'
                    ][0]['status']
                    in ('failure', 'success')
                )
            )
        said = f'{answer.headers}\n{answer.text}'
        found = [word for word in POISON if word in said]
        assert not found, (type(error).__name__, method, path, said)
        self.answers.append(
            (
                type(error),
                method,
                path.rpartition('/')[2],
                answer.status_int,
                answer.text,
            )
        )


@pytest.mark.parametrize(
    'targets, requests, step',
    [
        pytest.param(METADATA, of_metadata, 4, id='some of metadata'),
        pytest.param(
            METADATA, of_metadata, 1, id='metadata', marks=pytest.mark.long
        ),
        pytest.param(BITS, of_bits, 1, id='bits'),
    ],
)
def test_p7_users_are_told_nothing_of_an_errors_own_text(
    glance_work_folder, monkeypatch, targets, requests, step
):
    monkeypatch.chdir(glance_work_folder)
    monkeypatch.setattr(Poisoned, 'targets', targets)
    monkeypatch.setattr(Poisoned, 'step', step)
    monkeypatch.setattr(
        Poisoned, 'requests', staticmethod(requests), raising=False
    )
    case = Poisoned('runTest')
    result = functional.test_utils.testtools.TestResult()
    case.run(result)
    for _, text in (*result.errors, *result.failures):
        pytest.fail(text)
    failed = [its for its in case.answers if its[3] >= 400]
    assert len(failed) > len(kinds()) * 3
    # What is wrong and what to do is said in words.
    if targets is BITS:
        (text,) = {
            its[4]
            for its in failed
            if its[:3] == (errors.ImageDataUnavailable, 'GET', 'file')
        }
        assert (
            'is not stored at site test' in text and 'Try again later' in text
        )


def test_each_error_is_told_with_what_to_do():
    for error in (
        *poisoned(),
        errors.MetadataQuotaExceeded.public('too much'),
    ):
        assert ADVICE.search(user_messages.message_for(error)), type(error)
