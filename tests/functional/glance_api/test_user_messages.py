# SPDX-License-Identifier: Apache-2.0
"""Glance's responses never include an exception's internal text, which may
contain paths, addresses and secrets.

Each of the package's errors, and several system errors, is injected into each
request, in process.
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
from glance_geo.db.records.gc import RecordCollector
from glance_geo.db.records.record_store import RecordStore
from glance_geo.db.records.replication_log import ReplicationLog
from glance_geo.db.records.stability_rounds import StabilityTracker
from glance_geo.plugins import geo_store
from glance_geo.store.chunks.references import References
from tests.support.harness.polling import wait
from tests.support.sites.glance_tests import OnGeo

pytestmark = pytest.mark.real_servers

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
    """Return all loaded error classes of the package."""
    return [
        above,
        *(kind for below in above.__subclasses__() for kind in kinds(below)),
    ]


def poisoned():
    """Return one error of each class, containing a library's sensitive
    text.
    """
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
    """Make the target calls raise an error."""
    with contextlib.ExitStack() as stack:
        for owner, name in targets:
            stack.enter_context(
                mock.patch.object(owner, name, side_effect=error)
            )
        yield


METADATA = [
    (owner, name)
    for owner in (
        RecordStore,
        ReplicationLog,
        StabilityTracker,
        RecordCollector,
    )
    for name, member in inspect.getmembers(owner)
    if inspect.isfunction(member) and name[0] != '_'
]
IMAGE_DATA = [
    (geo_store, 'upload'),
    (geo_store.ImageReader, 'read'),
    (geo_store.ImageReader, 'manifest'),
    (References, 'queue_check'),
]


def data_requests(image, queued, staged):
    """Return (method, path, headers, body) of requests for image data; the
    last ones concern a failed import.
    """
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


def metadata_requests(image, queued, staged):
    """Return (method, path, headers, body) of requests for metadata."""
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
    """Sends all requests to a Glance with an injected failure."""

    __test__ = False
    metadata_engine = 'memory'
    targets = ()
    step = 1
    """Each error is injected into one in this many requests."""

    def runTest(self):
        self.start_server(enable_cache=False)
        self.answers = []
        images = None
        for number, error in enumerate(poisoned()):
            # If every metadata call fails, the images stay unchanged and can
            # be reused.
            if images is None or self.targets is IMAGE_DATA:
                images = self.make('file'), self.make(), self.make('stage')
            requests = self.requests(*images)
            for request in requests[number % self.step :: self.step]:
                with failing(error, self.targets):
                    self.ask(error, request)

    def make(self, resource=None):
        image = self.api_post(
            '/v2/images',
            json={
                'name': 'a',
                'disk_format': 'raw',
                'container_format': 'bare',
            },
        ).json['id']
        if resource is not None:
            answer = self.api_put(
                f'/v2/images/{image}/{resource}', data=b'bits', headers=OCTETS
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
        response_text = f'{answer.headers}\n{answer.text}'
        leaked = [word for word in POISON if word in response_text]
        assert not leaked, (type(error).__name__, method, path, response_text)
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
        pytest.param(METADATA, metadata_requests, 4, id='some of metadata'),
        pytest.param(
            METADATA,
            metadata_requests,
            1,
            id='metadata',
            marks=pytest.mark.long,
        ),
        pytest.param(IMAGE_DATA, data_requests, 1, id='bits'),
    ],
)
def test_p7_responses_do_not_leak_internal_error_text(
    glance_work_directory, monkeypatch, targets, requests, step
):
    monkeypatch.chdir(glance_work_directory)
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
    failed = [answer for answer in case.answers if answer[3] >= 400]
    assert len(failed) > len(kinds()) * 3
    # The response states the problem and the remedy.
    if targets is IMAGE_DATA:
        (text,) = {
            answer[4]
            for answer in failed
            if answer[:3] == (errors.ImageDataUnavailable, 'GET', 'file')
        }
        assert (
            'is not stored at site test' in text and 'Try again later' in text
        )


def test_each_user_message_includes_advice():
    for error in (
        *poisoned(),
        errors.MetadataQuotaExceeded.public('too much'),
    ):
        assert ADVICE.search(user_messages.message_for(error)), type(error)
