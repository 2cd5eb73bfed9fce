# SPDX-License-Identifier: Apache-2.0
"""Generated v2 API requests get the same responses as from a stock Glance.

One script of requests is sent to a stock Glance (SQL on SQLite, file stores)
and to ours, in process, from the same initial state. If the data API causes
a 500 in stock Glance, ours must succeed or return a 4xx. Failures in the
layers of Glance above the data API may occur in both. ``is_invalid_key``
describes the only intended difference.
"""

import functools
import json
import random
from urllib.parse import quote, urlencode

import glance.db
import pytest
from glance.common import exception
from glance.tests import functional
from oslo_config import cfg
from oslo_db import options as db_options
from webob.exc import HTTPException

from tests.support.sites.glance_tests import OnGeo

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.usefixtures('in_glance_work_directory'),
]

IDS = [f'00000000-0000-4000-8000-{number:012d}' for number in range(4)]
STRANGE = (
    '',
    ' ',
    'a',
    'ä',
    '\u2028',
    '\U0001f600',
    'x\0y',
    'x' * 255,
    'x' * 256,
    'x' * 300,
    '../..',
    '%00',
    "'; --",
    '"',
    '{',
    '~',
    'a/b',
    '\ud800',
    'None',
    'true',
    '-',
    '.',
    'A',
    'é',
    'e\u0301',
    'in:a',
    ',',
    ':',
    '\r\n',
    '\x7f',
    'a' * 5000,
)
NUMBERS = (
    0,
    1,
    -1,
    2**31 - 1,
    2**31,
    2**63 - 1,
    2**63,
    2**64,
    -(2**63),
    10**23,
    10**400,
    1.5,
    1e308,
)
VALUES = (
    None,
    True,
    False,
    *NUMBERS,
    *STRANGE,
    [],
    {},
    ['a'],
    {'a': 1},
    [[]],
    [None],
)
FILTERS = (
    'name',
    'size',
    'size_min',
    'size_max',
    'min_ram',
    'min_disk',
    'min_ram_min',
    'virtual_size',
    'status',
    'visibility',
    'owner',
    'id',
    'checksum',
    'os_hash_value',
    'os_hash_algo',
    'protected',
    'os_hidden',
    'created_at',
    'updated_at',
    'deleted',
    'deleted_at',
    'limit',
    'marker',
    'sort_key',
    'sort_dir',
    'sort',
    'tag',
    'member_status',
    'is_public',
    'properties',
    'tags',
    'os',
    'changes-since',
    'container_format',
    'disk_format',
    'nosuch_min',
    'created_at_max',
)
PROPERTIES = (
    'name',
    'min_ram',
    'min_disk',
    'visibility',
    'owner',
    'protected',
    'os_hidden',
    'disk_format',
    'container_format',
    'tags',
    'size',
    'status',
    'id',
    'os',
    'locations',
    'checksum',
    'virtual_size',
    'created_at',
    'deleted',
    'direct_url',
    'os_glance_x',
)
GLANCES_OWN = "fails in Glance's own code"
METADEFS = '/v2/metadefs/namespaces'
SPACES = ('one', 'two', 'x' * 80, 'x' * 81, 'ä', 'a b')
USERS = (
    {},
    {},
    {},
    {},
    {},
    {'X-Roles': 'member'},
    {'X-Roles': 'member', 'X-Tenant-Id': 'other'},
    {'X-Roles': 'reader', 'X-Tenant-Id': 'other'},
)


class Script:
    """Generates requests: (method, path, headers, body)."""

    def __init__(self, seed):
        self._random = random.Random(seed)
        self.one = self._random.choice

    def some(self, values, most=3):
        return [self.one(values) for _ in range(self._random.randint(0, most))]

    def request(self):
        make = self.one(
            (
                self.listing,
                self.listing,
                self.listing,
                self.create,
                self.create,
                self.patch,
                self.patch,
                self.upload,
                self.member,
                self.tag,
                self.other,
                self.task,
                self.namespace,
                self.content,
                self.content,
                self.metadef_list,
                self.locations,
                self.importing,
            )
        )
        method, path, headers, body = make()
        return method, path, {**self.one(USERS), **headers}, body

    def image(self):
        return self.one(
            (
                *IDS,
                *IDS,
                *IDS,
                'nosuch',
                quote(self.one(STRANGE).encode(errors='ignore'), safe=''),
            )
        )

    def listing(self):
        pairs = [
            (self.one(FILTERS), self.text())
            for _ in range(self.one((1, 1, 1, 2, 3)))
        ]
        # Stock Glance joins a table for every letter: a few thousand use
        # all memory of the machine (see
        # tests/unit/db/lists/test_long_requests.py).
        pairs = [
            (name, text[:20] if name == 'tags' else text)
            for name, text in pairs
        ]
        path = '/v2/images'
        return 'GET', f'{path}?{urlencode(pairs, errors="ignore")}', {}, b''

    def text(self):
        return str(
            self.one(
                (
                    *NUMBERS[:10],
                    *STRANGE,
                    'active',
                    'public',
                    'all',
                    'in:a,b',
                    'eq:a',
                    'in:"a',
                    'gte:2026-01-01T00:00:00Z',
                    'lt:x',
                    '0001-01-01T00:00:00+23:00',
                    'asc',
                    'name',
                    'name:asc',
                    'size:desc,name',
                    *IDS,
                    '5.0',
                    ' 1 ',
                    '1e3',
                    'accepted',
                    'raw',
                )
            )
        )

    def json(self, method, path, document, headers=()):
        try:
            body = json.dumps(document).encode()
        except ValueError:
            body = b'{'
        body = self.one((body,) * 19 + (body[:-1] + b'\xff',))
        return method, path, dict(headers), body

    def create(self):
        document = {
            'disk_format': 'raw',
            'container_format': 'bare',
            'visibility': self.one(('public', 'shared', 'private')),
        }
        document.update(
            (self.one(PROPERTIES), self.one(VALUES))
            for _ in range(self.one((0, 1, 1, 1, 2)))
        )
        if self._random.random() < 0.6:
            document['id'] = self.one(IDS)
        for number in range(self.one((0, 0, 0, 0, 5, 129, 200))):
            document[f'many{number}'] = 'x'
        if self._random.random() < 0.1:
            document['tags'] = [
                f't{number}' for number in range(self.one((1, 128, 129, 300)))
            ]
        return self.json('POST', '/v2/images', document)

    def patch(self):
        changes = []
        for _ in range(self.one((1, 1, 1, 2))):
            change = {
                'op': self.one(('add', 'replace', 'remove', 'move', None)),
                'path': self.one(('/', '', '/', '//'))
                + self.one(
                    (
                        *PROPERTIES,
                        *PROPERTIES,
                        'tags/-',
                        'locations/0',
                        'locations/-',
                        'os/x',
                        '~2',
                        'x' * 300,
                    )
                ),
            }
            if self._random.random() < 0.9:
                change['op'] = self.one(('add', 'replace', 'remove'))
                change['path'] = '/' + change['path'].lstrip('/')
                change['value'] = self.one(
                    (
                        self.one(VALUES),
                        self.one(VALUES),
                        'a',
                        'public',
                        5,
                        ['t'],
                        True,
                    )
                )
            changes.append(change)
        return self.json(
            'PATCH',
            f'/v2/images/{self.image()}',
            changes,
            {'Content-Type': 'application/openstack-images-v2.1-json-patch'},
        )

    def upload(self):
        headers = {
            'Content-Type': self.one(
                ('application/octet-stream',) * 6 + ('text/plain', '')
            )
        }
        if self._random.random() < 0.5:
            headers['X-Openstack-Image-Size'] = str(
                self.one((0, 3, 5, -1, 'x', 10**23, ''))
            )
        if self._random.random() < 0.1:
            headers['X-Image-Meta-Store'] = self.one(('store1', 'nosuch', ''))
        method, path = self.one(
            (
                ('PUT', 'file'),
                ('PUT', 'file'),
                ('GET', 'file'),
                ('PUT', 'stage'),
            )
        )
        if method == 'GET' and self._random.random() < 0.7:
            headers['Range'] = self.one(
                (
                    'bytes=0-1',
                    'bytes=5-1',
                    'bytes=-1',
                    'x',
                    'bytes=0-' + '9' * 30,
                    'bytes=1-',
                    'bytes=9-99',
                    'bytes=0-0,2-2',
                )
            )
        body = b'' if method == 'GET' else self.one((b'abc', b'', b'x' * 9))
        return method, f'/v2/images/{self.image()}/{path}', headers, body

    def member(self):
        path = f'/v2/images/{self.image()}/members'
        who = self.one(('one', 'two', 'x' * 255, 'x' * 256, '', 'ä'))
        return self.one(
            (
                lambda: self.json(
                    'POST',
                    path,
                    self.one(
                        (
                            {'member': who},
                            {'member': self.one(VALUES)},
                            {},
                            [],
                            'x',
                        )
                    ),
                ),
                lambda: self.json(
                    'PUT',
                    f'{path}/{quote(who)}',
                    self.one(
                        (
                            {'status': 'accepted'},
                            {'status': self.one(VALUES)},
                            {},
                        )
                    ),
                ),
                lambda: ('GET', path, {}, b''),
                lambda: ('DELETE', f'{path}/{quote(who)}', {}, b''),
            )
        )()

    def tag(self):
        name = quote(self.one(STRANGE).encode(errors='ignore'), safe='')
        return (
            self.one(('PUT', 'PUT', 'DELETE')),
            f'/v2/images/{self.image()}/tags/{name}',
            {},
            b'',
        )

    def other(self):
        image = self.image()
        return (
            *self.one(
                (
                    ('GET', f'/v2/images/{image}'),
                    ('DELETE', f'/v2/images/{image}'),
                    ('POST', f'/v2/images/{image}/actions/deactivate'),
                    ('POST', f'/v2/images/{image}/actions/reactivate'),
                    ('GET', f'/v2/images/{image}/tasks'),
                    ('GET', f'/v2/images/{image}/locations'),
                    ('DELETE', f'/v2/stores/store1/{image}'),
                    ('GET', '/v2/info/usage'),
                    ('GET', '/v2/info/import'),
                    ('GET', f'/v2/tasks/{image}'),
                    ('GET', '/v2/schemas/image'),
                )
            ),
            {},
            b'',
        )

    def locations(self):
        return self.json(
            'POST',
            f'/v2/images/{self.image()}/locations',
            {
                'url': self.one(
                    (*STRANGE, 'http://localhost:1/x', 'file:///etc/passwd')
                ),
                'validation_data': self.one(
                    ({}, None, {'os_hash_algo': 'x'}, self.one(VALUES))
                ),
            },
        )

    def importing(self):
        return self.json(
            'POST',
            f'/v2/images/{self.image()}/import',
            self.one(
                (
                    {'method': {'name': self.one(('nosuch', *STRANGE))}},
                    {'method': self.one(VALUES)},
                    self.one(VALUES),
                    {
                        'method': {
                            'name': 'web-download',
                            'uri': self.one(STRANGE),
                        }
                    },
                    {
                        'method': {'name': 'copy-image'},
                        'stores': self.one(VALUES),
                    },
                )
            ),
        )

    def task(self):
        path = '/v2/tasks'
        pairs = [
            (
                self.one(
                    (
                        'limit',
                        'marker',
                        'sort_key',
                        'sort_dir',
                        'status',
                        'type',
                        'owner',
                    )
                ),
                self.text(),
            )
            for _ in range(2)
        ]
        return self.one(
            (
                (
                    'GET',
                    f'{path}?{urlencode(pairs, errors="ignore")}',
                    {},
                    b'',
                ),
                self.json(
                    'POST',
                    path,
                    {
                        'type': self.one(('import', 'nosuch', *VALUES)),
                        'input': self.one(VALUES),
                    },
                ),
            )
        )

    def space(self):
        return quote(self.one(SPACES))

    def namespace(self):
        document = {
            'namespace': self.one(SPACES),
            **{
                self.one(
                    (
                        'display_name',
                        'description',
                        'visibility',
                        'owner',
                        'protected',
                        'nosuch',
                        'properties',
                        'objects',
                        'tags',
                        'resource_type_associations',
                    )
                ): self.one((*VALUES, 'public', [{'name': 'n'}]))
                for _ in range(self._random.randint(0, 2))
            },
        }
        return self.one(
            (
                lambda: self.json('POST', METADEFS, document),
                lambda: self.json(
                    'POST',
                    METADEFS,
                    {
                        'namespace': self.one(SPACES[:3]),
                        'visibility': 'public',
                    },
                ),
                lambda: self.json(
                    'PUT', f'{METADEFS}/{self.space()}', document
                ),
                lambda: ('GET', f'{METADEFS}/{self.space()}', {}, b''),
                lambda: ('DELETE', f'{METADEFS}/{self.space()}', {}, b''),
            )
        )()

    def content(self):
        sort = self.one(('objects', 'properties', 'tags', 'resource_types'))
        name = self.one(('n', 'm', *STRANGE))
        path = f'{METADEFS}/{self.space()}/{sort}'
        one = f'{path}/{quote(name.encode(errors="ignore"), safe="")}'
        document = {
            'name': name,
            **self.one(
                (
                    {'title': 't', 'type': 'string'},
                    {},
                    {
                        self.one(
                            (
                                'title',
                                'type',
                                'description',
                                'required',
                                'prefix',
                                'properties',
                                'minimum',
                                'enum',
                                'nosuch',
                                'properties_target',
                            )
                        ): self.one(VALUES)
                    },
                )
            ),
        }
        return self.one(
            (
                lambda: self.json('POST', path, document),
                lambda: self.json('POST', path, document),
                lambda: self.json(
                    'POST',
                    path,
                    {
                        'tags': self.one(
                            (
                                [{'name': 'a'}, {'name': 'b'}],
                                [{'name': 'a'}] * 2,
                                self.one(VALUES),
                            )
                        )
                    },
                ),
                lambda: self.json('PUT', one, document),
                lambda: self.json('POST', one, {}),
                lambda: ('GET', one, {}, b''),
                lambda: ('GET', path, {}, b''),
                lambda: ('DELETE', self.one((one, one, one, path)), {}, b''),
            )
        )()

    def metadef_list(self):
        pairs = [
            (
                self.one(
                    (
                        'limit',
                        'marker',
                        'sort_key',
                        'sort_dir',
                        'visibility',
                        'resource_types',
                        'nosuch',
                    )
                ),
                self.text(),
            )
            for _ in range(2)
        ]
        path = self.one(
            (
                METADEFS,
                f'{METADEFS}/{self.space()}/tags',
                '/v2/metadefs/resource_types',
            )
        )
        return 'GET', f'{path}?{urlencode(pairs, errors="ignore")}', {}, b''


class Stock(functional.SynchronousAPIBase):
    """Runs a script; ``answers`` holds each status and the comparable part of
    the response body."""

    __test__ = False
    script = ()

    def setup_database(self):
        db_options.set_defaults(cfg.CONF)
        super().setup_database()

    def runTest(self):
        self.answers = []
        self.start_server(enable_cache=False)
        for number, id in enumerate(IDS[:3]):
            self.api_post(
                '/v2/images',
                json={
                    'id': id,
                    'name': 'abc'[number],
                    'disk_format': 'raw',
                    'container_format': 'bare',
                    'os': 'x',
                    'min_ram': number,
                    'visibility': 'public',
                    'tags': ['a'],
                    'size_min': '5',
                },
            )
        self.api_put(
            f'/v2/images/{IDS[1]}/file',
            data=b'abc',
            headers={'Content-Type': 'application/octet-stream'},
        )
        self.api_post(
            METADEFS, json={'namespace': 'one', 'visibility': 'public'}
        )
        for method, path, headers, body in self.script:
            try:
                answer = self.api_request(method, path, headers, body)
            except Exception as error:
                # A real server would return 500.
                self.note(500, repr(error))
            else:
                self.note(answer.status_int, self._seen(answer))

    def note(self, status, seen):
        self.answers.append((status, seen))

    @staticmethod
    def _seen(answer):
        """Return the names in a listing, without server-generated IDs."""
        if answer.status_int != 200 or answer.content_type != (
            'application/json'
        ):
            return None
        found = answer.json
        for kind in ('images', 'members', 'namespaces', 'tags'):
            if isinstance(found, dict) and isinstance(found.get(kind), list):
                names = [
                    its.get('id')
                    or its.get('namespace')
                    or its.get('name')
                    or its.get('member_id')
                    if isinstance(its, dict)
                    else its
                    for its in found[kind]
                    if kind != 'images' or its['id'] in IDS
                ]
                # Items created at the same time have no defined order.
                return names if kind == 'images' else sorted(names, key=repr)
        return None


class Ours(OnGeo, Stock):
    """Also records data API exceptions that Glance does not handle."""

    metadata_engine = 'memory'

    def setup_database(self):
        super().setup_database()
        self.foreign = []
        data_api = glance.db.get_api()
        for name, call in list(vars(data_api).items()):
            if callable(call):
                setattr(data_api, name, self._watched(call))

    def _watched(self, call):
        @functools.wraps(call)
        def watched(*arguments, **options):
            try:
                return call(*arguments, **options)
            except (exception.GlanceException, HTTPException):
                raise
            except Exception as error:
                self.foreign.append(f'{call.__name__}: {error!r}')
                raise

        return watched

    def note(self, status, seen):
        if status >= 500 and self.foreign:
            seen = self.foreign.pop()
        elif status >= 500:
            seen = GLANCES_OWN
        self.foreign.clear()
        super().note(status, seen)


def answers(kind, script):
    case = kind('runTest')
    case.script = script
    result = functional.test_utils.testtools.TestResult()
    case.run(result)
    assert not result.errors and not result.failures, (
        result.errors or result.failures
    )[0][1]
    return case.answers


def is_invalid_key(request):
    """Return True if a request names a namespace or a resource type with a
    string that cannot be a record key. Stock Glance accepts such names."""
    method, path, _, body = request
    if method != 'POST' or not path.startswith(METADEFS):
        return False
    try:
        document = json.loads(body)
    except ValueError:
        return False
    if path == METADEFS:
        name = document.get('namespace')
    elif path.endswith('/resource_types'):
        name = document.get('name')
    else:
        return False
    return isinstance(name, str) and (not name or '\0' in name)


def compare(seed, length):
    """Send one script to both servers. Only the first differing response
    counts, because their states may diverge after it."""
    script = Script(seed)
    requests = [script.request() for _ in range(length)]
    requests = [request for request in requests if not is_invalid_key(request)]
    for request, theirs, mine in zip(
        requests,
        answers(Stock, requests),
        answers(Ours, requests),
        strict=True,
    ):
        if theirs[0] >= 500:
            assert mine[0] < 500 or mine[1] == GLANCES_OWN, (
                seed,
                request,
                theirs,
                mine,
            )
            if mine[0] < 400:
                return  # stock failed, ours succeeded: states diverge
            continue
        assert mine == theirs, (seed, request, theirs, mine)


def test_requests_are_answered_as_by_a_stock_glance(rng):
    compare(rng.getrandbits(32), 150)


@pytest.mark.long
def test_many_requests_are_answered_as_by_a_stock_glance(rng):
    for _ in range(30):
        compare(rng.getrandbits(32), 300)


def test_a_member_that_is_not_a_string_is_no_server_error():
    script, image = Script(0), '00000000-0000-4000-8000-000000000003'
    members = f'/v2/images/{image}/members'
    requests = [
        script.json('POST', '/v2/images', {'id': image}),
        *(
            script.json('POST', members, {'member': value})
            for value in (5, True, ['a'])
        ),
        ('GET', members, {}, None),
    ]
    *created, listed = answers(Ours, requests)
    assert [status for status, _ in created] == [201, 200, 200, 400]
    assert listed == (200, ['1', '5'])


def test_unusual_metadef_names_differ_from_stock_only_as_documented():
    requests = [
        ('POST', f'{METADEFS}{path}', {}, json.dumps(document).encode())
        for name in STRANGE
        for path, document in (
            ('', {'namespace': name}),
            ('/one/objects', {'name': name}),
            (
                '/one/properties',
                {'name': name, 'title': 't', 'type': 'string'},
            ),
            ('/one/resource_types', {'name': name}),
            ('/one/tags', {'tags': [{'name': name}]}),
        )
    ]
    for request, (stock_status, _), (status, seen) in zip(
        requests,
        answers(Stock, requests),
        answers(Ours, requests),
        strict=True,
    ):
        if stock_status >= 500 and seen == GLANCES_OWN:
            continue
        is_rejected = is_invalid_key(request) or stock_status >= 500
        assert status == (400 if is_rejected else stock_status), request
