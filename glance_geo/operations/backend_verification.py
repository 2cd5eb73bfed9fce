# SPDX-License-Identifier: Apache-2.0
"""Checks that a database can serve as the metadata backend.

The checks use Glance's data API, so they apply to every backend, including
Glance's own SQL schema. They must run in a scratch namespace, because they
create and delete images.
"""

import concurrent.futures
import dataclasses
import statistics
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any

from glance.common import exception

from glance_geo.core import errors

CLIENTS = 4
"""The number of clients that write at the same time."""
_WRITES_PER_CLIENT = 5
_LATENCY_SAMPLES = 20
_PAGE_SIZE = 2
# Riak updates the indexes of some replicas after it acknowledges a write.
_LIST_SECONDS = 10.0
_LIST_POLL_SECONDS = 0.1
_DETAIL_LENGTH = 300


@dataclasses.dataclass(frozen=True)
class ScratchDatabase:
    """Connections to an empty namespace in the operator's database.

    :ivar clients: ``CLIENTS`` implementations of Glance's data API, which
        behave like separate glance-api processes
    :ivar serializes_writes: whether the database rejects one of two
        conflicting writes. Riak accepts both, and glance_geo merges them.
    """

    clients: Sequence[Any]
    serializes_writes: bool


@dataclasses.dataclass(frozen=True)
class CheckResult:
    """The outcome of one check.

    :ivar category: ``setup``, ``conformance``, ``concurrency``, ``latency`` or
        ``cleanup``
    :ivar detail: the cause of a failure, or the measured times
    :ivar median_ms: the median time of a request, for a latency check
    """

    category: str
    name: str
    passed: bool
    detail: str = ''
    median_ms: float | None = None


class _UnexpectedResult(Exception):
    """The database returned a wrong result."""


def _expect(subject: str, actual: Any, expected: Any) -> None:
    if actual != expected:
        raise _UnexpectedResult(
            f'{subject}: expected {expected!r:.100}, got {actual!r:.100}'
        )


def _expect_error(
    request: str, error_class: type[Exception], call: Callable[[], Any]
) -> None:
    try:
        call()
    except error_class:
        return
    raise _UnexpectedResult(f'{request} succeeded, but must be rejected')


def _expect_list(
    subject: str, read: Callable[[], list[str]], expected: list[str]
) -> None:
    deadline = time.monotonic() + _LIST_SECONDS
    while (actual := read()) != expected and time.monotonic() < deadline:
        time.sleep(_LIST_POLL_SECONDS)
    _expect(subject, actual, expected)


@dataclasses.dataclass(frozen=True)
class _Context:
    """The attributes of a request context that the data API reads.

    Glance's own class would make the checks depend on the operator's policies.
    """

    owner: str
    is_admin: bool = False
    can_see_deleted: bool = False


class _Project:
    """A new project, which separates the images of one check from others."""

    def __init__(self) -> None:
        self.id = uuid.uuid4().hex
        self.context = _Context(self.id)

    def create(self, client: Any, **values: Any) -> str:
        defaults = {'status': 'queued', 'owner': self.id, 'name': 'image'}
        return str(client.image_create(self.context, defaults | values)['id'])

    def properties(self, client: Any, image_id: str) -> dict[str, str]:
        return {
            row['name']: row['value']
            for row in client.image_get(self.context, image_id)['properties']
            if not row['deleted']
        }

    def names(self, client: Any, direction: str = 'asc') -> list[str]:
        """List the names of the visible images, page by page."""
        names: list[str] = []
        marker = None
        while page := client.image_get_all(
            self.context,
            filters={'deleted': False},
            marker=marker,
            limit=_PAGE_SIZE,
            sort_key=['name'],
            sort_dir=[direction],
        ):
            if page[0]['name'] in names:
                raise _UnexpectedResult('a page of the list was repeated')
            names += [image['name'] for image in page]
            marker = page[-1]['id']
        return names


# -- conformance --------------------------------------------------------------
def _check_round_trip(database: ScratchDatabase) -> None:
    project, (writer, reader) = _Project(), database.clients[:2]
    values = {'name': 'Zürich 東京 \'"%', 'size': 2**40 + 1, 'min_ram': 512}
    properties = {'os_distro': 'debian', 'large': 'x' * 60_000}
    image_id = project.create(writer, properties=properties, **values)
    image = reader.image_get(project.context, image_id)
    _expect('fields', {name: image[name] for name in values}, values)
    _expect('properties', project.properties(reader, image_id), properties)


def _check_updates(database: ScratchDatabase) -> None:
    project, (first, second) = _Project(), database.clients[:2]
    image_id = project.create(first)

    def start_upload(client: Any) -> None:
        client.image_update(
            project.context,
            image_id,
            {'status': 'saving'},
            from_state='queued',
        )

    start_upload(second)
    status = first.image_get(project.context, image_id)['status']
    _expect('status', status, 'saving')
    _expect_error(
        'a second upload', exception.Conflict, lambda: start_upload(first)
    )


def _check_lists(database: ScratchDatabase) -> None:
    project, (writer, reader) = _Project(), database.clients[:2]
    names = ['c', 'a', 'e', 'b', 'd']
    for name in names:
        project.create(writer, name=name)
    ascending = sorted(names)
    _expect_list('ascending list', lambda: project.names(reader), ascending)
    _expect_list(
        'descending list',
        lambda: project.names(reader, 'desc'),
        ascending[::-1],
    )


def _check_sharing(database: ScratchDatabase) -> None:
    owner, guest, (writer, reader) = (
        _Project(),
        _Project(),
        database.clients[:2],
    )
    image_id = owner.create(writer, name='shared', visibility='shared')
    _expect_error(
        "reading another project's image",
        exception.Forbidden,
        lambda: reader.image_get(guest.context, image_id),
    )
    writer.image_member_create(
        owner.context,
        {'image_id': image_id, 'member': guest.id, 'status': 'accepted'},
    )
    _expect_list("member's list", lambda: guest.names(reader), ['shared'])


def _check_deletion(database: ScratchDatabase) -> None:
    project, (writer, reader) = _Project(), database.clients[:2]
    image_id = project.create(writer)
    writer.image_destroy(project.context, image_id)
    _expect_error(
        'reading a deleted image',
        exception.NotFound,
        lambda: reader.image_get(project.context, image_id),
    )
    _expect_list('list', lambda: project.names(reader), [])
    _expect_error(
        "reusing a deleted image's ID",
        exception.Duplicate,
        lambda: project.create(reader, id=image_id),
    )


# -- concurrency --------------------------------------------------------------
def _run_together(
    database: ScratchDatabase, work: Callable[[int, Any], Any]
) -> list[Any]:
    """Call ``work(number, client)`` for all clients at the same time."""
    start = threading.Barrier(len(database.clients))

    def run(number: int) -> Any:
        start.wait()
        return work(number, database.clients[number])

    with concurrent.futures.ThreadPoolExecutor(start.parties) as pool:
        return list(pool.map(run, range(start.parties)))


def _check_concurrent_updates(database: ScratchDatabase) -> None:
    project = _Project()
    image_id = project.create(database.clients[0])

    def add_properties(number: int, client: Any) -> list[str]:
        names = [f'p{number}-{write}' for write in range(_WRITES_PER_CLIENT)]
        for name in names:
            client.image_update(
                project.context, image_id, {'properties': {name: 'set'}}
            )
        return names

    written = set().union(*_run_together(database, add_properties))
    stored = project.properties(database.clients[0], image_id)
    _expect('lost properties', sorted(written - stored.keys()), [])


def _check_concurrent_creation(database: ScratchDatabase) -> None:
    project, image_id = _Project(), str(uuid.uuid4())

    def create(number: int, client: Any) -> bool:
        try:
            project.create(client, id=image_id, name=f'client {number}')
        except exception.Duplicate:
            return False
        return True

    created = sum(_run_together(database, create))
    if database.serializes_writes:
        _expect('successful creations', created, 1)
    names = {
        client.image_get(project.context, image_id)['name']
        for client in database.clients
    }
    _expect('different images with one ID', len(names), 1)


_CHECKS = (
    ('conformance', 'Store and read an image', _check_round_trip),
    ('conformance', 'Change the status conditionally', _check_updates),
    ('conformance', 'Sort and page a list', _check_lists),
    ('conformance', 'Hide and share an image', _check_sharing),
    ('conformance', 'Delete an image', _check_deletion),
    (
        'concurrency',
        'Update one image concurrently',
        _check_concurrent_updates,
    ),
    ('concurrency', 'Create one ID concurrently', _check_concurrent_creation),
)


# -- latency ------------------------------------------------------------------
def _latency_requests(client: Any) -> dict[str, Callable[[str], Any]]:
    """Return requests that take an image ID, in the order of its life."""
    project = _Project()
    context = project.context
    return {
        'Create': lambda image_id: project.create(client, id=image_id),
        'Show': lambda image_id: client.image_get(context, image_id),
        'Update': lambda image_id: client.image_update(
            context, image_id, {'name': 'renamed'}
        ),
        'List': lambda image_id: client.image_get_all(
            context, filters={'deleted': False}, limit=_LATENCY_SAMPLES
        ),
        'Delete': lambda image_id: client.image_destroy(context, image_id),
    }


def _measure_latency(client: Any, limit_ms: float) -> Iterator[CheckResult]:
    image_ids = [str(uuid.uuid4()) for _ in range(_LATENCY_SAMPLES)]
    for name, request in _latency_requests(client).items():
        times_ms = []
        try:
            for image_id in image_ids:
                started = time.monotonic()
                request(image_id)
                times_ms.append(1000 * (time.monotonic() - started))
        except Exception as error:  # the report must show any failure
            yield CheckResult('latency', name, False, _describe(error))
            return  # the remaining requests depend on this one
        median = round(statistics.median(times_ms), 1)
        detail = f'median {median:g} ms, maximum {max(times_ms):.1f} ms'
        passed = median <= limit_ms
        if not passed:
            detail += f'; the limit for the median is {limit_ms:g} ms'
        yield CheckResult('latency', name, passed, detail, median)


def _describe(error: BaseException) -> str:
    """Return the cause of a failure as one line of limited length.

    The data API hides the cause of an HTTP error from API users. Operators
    need that cause, so this function prefers it.
    """
    cause = error.__cause__ if hasattr(error, 'status_code') else None
    text = str(cause or error) or type(error).__name__
    return ' '.join(text.split())[:_DETAIL_LENGTH]


def _run_checks(
    database: ScratchDatabase, latency_limit_ms: float
) -> Iterator[CheckResult]:
    """Run all checks, and yield each result. A failure does not stop the run.

    :param latency_limit_ms: the highest acceptable median time of a request
    """
    for category, name, check in _CHECKS:
        try:
            check(database)
        except Exception as error:  # the report must show any failure
            yield CheckResult(category, name, False, _describe(error))
        else:
            yield CheckResult(category, name, True)
    yield from _measure_latency(database.clients[0], latency_limit_ms)


def verify(
    scratch: AbstractContextManager[ScratchDatabase], latency_limit_ms: float
) -> list[CheckResult]:
    """Create a scratch namespace, run all checks in it, and remove it.

    :param scratch: creates the namespace on entry, and removes it on exit
    :param latency_limit_ms: the highest acceptable median time of a request
    :returns: the results, including those of the setup and the cleanup
    """
    results = []
    step = CheckResult('setup', 'Create the scratch namespace', True)
    try:
        with scratch as database:
            results.append(step)
            step = CheckResult('cleanup', 'Remove the scratch namespace', True)
            results += _run_checks(database, latency_limit_ms)
    except errors.GeoError as error:
        step = dataclasses.replace(step, passed=False, detail=str(error))
    return [*results, step]
