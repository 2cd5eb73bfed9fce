# SPDX-License-Identifier: Apache-2.0
"""``glance-geo backend verify`` detects databases that misbehave."""

import contextlib
import threading
import uuid

import pytest

from glance_geo.core import errors
from glance_geo.db.api import DataAPI, NoAgent
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import backend_verification
from glance_geo.operations.backend_verification import (
    CLIENTS,
    ScratchDatabase,
    verify,
)

NO_LIMIT = float('inf')


class IgnoresDirection(MemoryBackend):
    """Scans every index in ascending order."""

    def scan_and_get(self, ranges, keys=()):
        scans, entries = super().scan_and_get(ranges, keys)
        return [sorted(positions) for positions in scans], entries


class LosesUpdates(MemoryBackend):
    """Acknowledges a write with a stale token, and does not store it."""

    def __init__(self):
        super().__init__()
        self._writers = threading.Barrier(CLIENTS)

    def put(self, key, value, token, terms, *arguments, **options):
        is_client = threading.current_thread() is not threading.main_thread()
        if not (is_client and key.startswith('image/') and token):
            return super().put(key, value, token, terms, *arguments, **options)
        self._writers.wait(60)  # all clients have read the same version
        try:
            return super().put(key, value, token, terms, *arguments, **options)
        except errors.StaleToken:
            return super().put(str(uuid.uuid4()), value, None, (), True)


class Unavailable(MemoryBackend):
    def put(self, key, *arguments, **options):
        if key.startswith('image/'):
            raise errors.BackendUnavailable('no quorum')
        return super().put(key, *arguments, **options)


@pytest.fixture(autouse=True)
def lists_are_current(monkeypatch):
    monkeypatch.setattr(backend_verification, '_LIST_SECONDS', 0)


@contextlib.contextmanager
def scratch(backend, cleanup_error=None):
    clients = [
        DataAPI(RecordStore(backend, 'local'), NoAgent())
        for _ in range(CLIENTS)
    ]
    yield ScratchDatabase(clients, serializes_writes=True)
    if cleanup_error:
        raise cleanup_error


def failures(database, latency_limit_ms=NO_LIMIT):
    return {
        result.name: result.detail
        for result in verify(database, latency_limit_ms)
        if not result.passed
    }


def test_a_correct_database_passes():
    assert failures(scratch(MemoryBackend())) == {}


def test_a_wrong_order_fails_the_list_check():
    assert list(failures(scratch(IgnoresDirection()))) == [
        'Sort and page a list'
    ]


def test_a_lost_update_fails_the_concurrency_check():
    failed = failures(scratch(LosesUpdates()))
    assert 'lost properties' in failed['Update one image concurrently']


def test_an_outage_is_reported_with_its_cause():
    failed = failures(scratch(Unavailable()))
    assert set(failed.values()) == {'no quorum'}
    assert {'Store and read an image', 'Create'} <= failed.keys()


def test_the_latency_limit_applies_to_each_request():
    failed = failures(scratch(MemoryBackend()), latency_limit_ms=-1)
    assert list(failed) == ['Create', 'Show', 'Update', 'List', 'Delete']


def test_a_failed_cleanup_fails_the_run():
    error = errors.BackendUnavailable('connection lost')
    assert failures(scratch(MemoryBackend(), error)) == {
        'Remove the scratch namespace': 'connection lost'
    }
