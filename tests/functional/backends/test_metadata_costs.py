# SPDX-License-Identifier: Apache-2.0
"""Counts the Redis round trips and the encoding work of metadata requests.

Requests go through Glance's image repository, which makes several data API
calls for each of them.
"""

import dataclasses
from unittest import mock

import glance.common.config
import glance.db
import glance.domain
import pytest
import redis

from glance_geo.core.records import codec
from glance_geo.db import api
from glance_geo.db.backends.redis.runner import ScriptRunner
from glance_geo.db.records.limits import WriteLimiter
from tests.support.records.callers import ADMIN
from tests.support.servers import metadata_backends

ID = '00000000-0000-4000-8000-000000000000'


@dataclasses.dataclass(frozen=True)
class Cost:
    round_trips: int
    encodes: int = 0
    decodes: int = 0


def spy(owner, name):
    return mock.patch.object(
        owner, name, autospec=True, side_effect=getattr(owner, name)
    )


def measure(function, *arguments):
    with (
        spy(ScriptRunner, 'run') as run,
        spy(codec, 'encode') as encode,
        spy(codec, 'decode') as decode,
        # A project's usage is counted periodically, not for each request.
        mock.patch.object(WriteLimiter, '_check_project'),
    ):
        function(*arguments)
    return Cost(run.call_count, encode.call_count, decode.call_count)


def create(images, image_id=None):
    images.add(glance.domain.ImageFactory().new_image(image_id, owner='one'))


def update(images):
    image = images.get(ID)
    image.name = 'renamed'
    images.save(image)


def tag(images):
    image = images.get(ID)
    image.tags.add('red')
    images.save(image)


def delete(images):
    image = images.get(ID)
    image.delete()
    images.remove(image)


def remote_record(site):
    """Return the record of an image that another site created."""
    remote = api.load('memory://', site)
    image = remote.image_create(ADMIN, {'status': 'queued', 'owner': 'one'})
    return remote.records.get('image', image['id'])


@pytest.fixture
def data_api(tmp_path):
    data_api = api.load(metadata_backends.url('redis', tmp_path))
    create(glance.db.ImageRepo(ADMIN, data_api), ID)
    yield data_api
    data_api.close()


@pytest.mark.parametrize(
    ('operation', 'expected'),
    [
        (create, Cost(round_trips=2, encodes=2)),
        (update, Cost(round_trips=4, encodes=2, decodes=3)),
        (tag, Cost(round_trips=6, encodes=3, decodes=4)),
        # One round trip reads the observed time for the receipt.
        (delete, Cost(round_trips=5, encodes=1, decodes=3)),
    ],
)
def test_cost_of_a_request(data_api, operation, expected):
    assert measure(operation, glance.db.ImageRepo(ADMIN, data_api)) == expected


def test_cost_of_merging_a_record(data_api):
    cost = measure(data_api.records.merge, remote_record('rennes'))
    assert cost == Cost(round_trips=2, encodes=1)


def test_cost_of_reading_the_version_vector(data_api):
    assert measure(data_api.records.replication.vector) == Cost(round_trips=2)


def test_cost_of_checking_for_a_rollback(data_api):
    log = data_api.records.replication
    assert measure(lambda: log.stale_reason) == Cost(round_trips=1)


def test_polling_for_changes_needs_no_round_trip_per_writer(data_api):
    log = data_api.records.replication
    for number in range(10):
        record = remote_record(f'site{number}')
        data_api.records.merge(record)
        log.advance(record.seen)
    vector = log.vector()
    assert measure(lambda: list(log.newer(vector))) == Cost(round_trips=2)


def test_redis_returns_a_page_as_one_string(data_api, monkeypatch):
    execute, replies = redis.Redis.execute_command, []

    def record_reply(*arguments):
        replies.append(execute(*arguments))
        return replies[-1]

    monkeypatch.setattr(redis.Redis, 'execute_command', record_reply)
    assert data_api.image_get_all(ADMIN, {'deleted': False}, limit=25)
    assert [type(reply) for reply in replies] == [bytes]
