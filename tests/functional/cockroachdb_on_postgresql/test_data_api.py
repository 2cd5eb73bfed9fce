# SPDX-License-Identifier: Apache-2.0
"""Glance's SQL data API under contention, node failures and lost responses.

The serialization failures are real. See tests/support/servers/cockroach.py for
the database that is used.
"""

import contextlib
import functools
import itertools
import os
import signal
import threading
import time
import uuid

import glance.db.sqlalchemy.api as sql_api
import psycopg2
import pytest
import sqlalchemy as sa
import webob.exc
from glance.common import exception
from oslo_config import cfg
from sqlalchemy.engine import make_url

from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.glance_sql.placement import PlacementAPI
from glance_geo.db.sql import commits, plugin
from glance_geo.db.sql.connection import PsycopgConnection
from tests.support.harness import tiers
from tests.support.harness.threads import run_threads
from tests.support.records.stored_records import memory_store
from tests.support.servers import cockroach, glance_database
from tests.support.servers.glance_database import (
    ADMIN,
    new_image,
    new_task,
    run_concurrently,
    through,
)
from tests.support.servers.sql_proxy import SQLProxy

pytestmark = pytest.mark.real_servers

api = glance_database.api  # a fixture
connect = glance_database.connect  # a fixture
database = glance_database.database  # a fixture
proxy = glance_database.proxy  # a fixture

# This timeout also ends a healthy transaction whose client is descheduled, so
# a shorter one fails on a busy machine.
_SHORT_TIMEOUT = 'geo_statement_timeout=5'


# -- contention ------------------------------------------------------------
def conditional_updates(api, writers, turns):
    """Cycle one image through its states; return (successful updates, image).

    Each conditional update leaves a state that only one writer may leave, so
    all states are left equally often. A lost update shows as a state that was
    left once more than the others.
    """
    image = new_image(api)
    states = ('queued', 'saving', 'uploading', 'importing', 'active')
    left = []

    def flip(writer, turn):
        while True:
            state = api.image_get(ADMIN, image)['status']
            try:
                api.image_update(
                    ADMIN,
                    image,
                    {'status': states[(states.index(state) + 1) % 5]},
                    from_state=state,
                )
            except exception.Conflict:
                continue
            left.append(state)
            return

    assert not run_concurrently(writers, turns, flip)
    assert len({left.count(state) for state in states}) == 1
    return len(left), api.image_get(ADMIN, image)


@pytest.fixture
def emitted(monkeypatch):
    """The events emitted for the metrics."""
    events = []
    monkeypatch.setattr('glance_geo.db.sql.events.emit', events.append)
    return events


@pytest.mark.parametrize('turns', tiers.variants([20, 1700], [20]))
def test_p1_conditional_updates_of_one_image_are_not_lost(api, turns):
    acknowledged, stored = conditional_updates(api, 6, turns)
    assert (acknowledged, stored['status']) == (6 * turns, 'queued')


def test_p1_one_of_many_takes_the_import_lock(api):
    image = new_image(api)
    won = []

    def take(writer, turn):
        try:
            api.image_set_property_atomic(image, f'lock{turn}', str(writer))
        except exception.Duplicate:
            return
        won.append(turn)

    assert not run_concurrently(6, 10, take)
    assert sorted(won) == list(range(10))


# -- lost responses --------------------------------------------------------
@pytest.mark.parametrize('where', ['before', 'after', 'ambiguous'])
@pytest.mark.parametrize(
    'name', ['image_create', 'image_tag_create', 'task_create', 'image_update']
)
def test_p1_a_commit_without_a_response_is_applied_exactly_once(
    connect, database, proxy, name, where, emitted
):
    api = connect(through(database, proxy))
    image = new_image(api)
    before = len(proxy.asked)
    proxy.lose_commit(where)
    if name == 'image_create':
        made = new_image(api, name='once')
        assert api.image_get(ADMIN, made)['name'] == 'once'
    elif name == 'image_tag_create':
        api.image_tag_create(ADMIN, image, 'once')
        assert api.image_tag_get_all(ADMIN, image) == ['once']
    elif name == 'task_create':
        task = new_task(api, image)
        assert api.task_get(ADMIN, task)['input'] == {'a': 'b'}
    else:
        api.image_update(ADMIN, image, {'min_ram': 7})
        assert api.image_get(ADMIN, image)['min_ram'] == 7
    commits = sum(
        'INSERT INTO geo_commits (id) VALUES' in text
        for text in proxy.asked[before:]
    )
    assert commits == (2 if where == 'before' else 1)
    assert emitted == (
        ['sql:aborted', 'sql:retry']
        if where == 'before'
        else ['sql:committed']
    )


def test_p1_a_late_commit_is_fenced_once_reported_as_aborted(database):
    """The fence holds, no matter when the old transaction ends."""
    url = make_url(database)
    dsn = url.set(drivername='postgresql', query={}).render_as_string(
        hide_password=False
    )
    marker = commits.new_marker()
    late = psycopg2.connect(dsn)
    late.autocommit = True
    cursor = late.cursor()
    cursor.execute(commits.CREATE)
    cursor.execute('BEGIN')
    cursor.execute('SELECT count(*) FROM images')
    again = functools.partial(PsycopgConnection, dsn)
    assert commits.was_committed(again, marker, time.monotonic() + 10) is False
    assert commits.was_committed(again, marker, time.monotonic() + 10) is False
    with pytest.raises(psycopg2.Error):
        cursor.execute(f'{commits.insert_marker_sql(marker)}; COMMIT')
    late.close()


def test_concurrent_first_connections_all_use_commit_markers():
    def begin(url, start):
        engine = sa.create_engine(url)
        start.wait()
        with engine.connect() as connection:
            assert connection.connection.dbapi_connection.certain is True
        engine.dispose()

    for _ in range(5):
        run_threads(6, begin, cockroach.database(), threading.Barrier(6))


def test_without_markers_a_lost_answer_is_503_and_never_repeated(
    connect, database, proxy
):
    api = connect(through(database, proxy) + '&geo_certain_commits=0')
    image = new_image(api)
    for where, stored in (('before', []), ('after', ['tag'])):
        proxy.lose_commit(where)
        with pytest.raises(
            webob.exc.HTTPServiceUnavailable, match='unknown whether'
        ):
            api.image_tag_create(ADMIN, image, 'tag')
        assert api.image_tag_get_all(ADMIN, image) == stored


def test_an_unknown_commit_outcome_is_503_and_never_retried(
    connect, database, proxy, monkeypatch, emitted
):
    api = connect(through(database, proxy))
    image = new_image(api)
    proxy.lose_commit('before')
    monkeypatch.setattr(
        'glance_geo.db.sql.commits.was_committed',
        lambda *arguments, **options: None,
    )
    with pytest.raises(
        webob.exc.HTTPServiceUnavailable, match='unknown whether'
    ):
        api.image_tag_create(ADMIN, image, 'maybe')
    assert emitted == ['sql:unknown', 'sql:failure']
    assert api.image_tag_get_all(ADMIN, image) == []


# -- nodes -----------------------------------------------------------------
def test_another_node_takes_over(connect, database, proxy):
    other = SQLProxy(database)
    api = connect(through(database, proxy, other))
    image = new_image(api)
    stop = threading.Event()

    def turn_them_off():
        for node in itertools.cycle((proxy, other)):
            if stop.wait(0.3):
                return
            node.kill()
            if stop.wait(0.2):
                return
            node.start()

    turning = threading.Thread(target=turn_them_off)
    turning.start()
    try:
        failed = run_concurrently(
            4,
            25,
            lambda writer, turn: api.image_tag_create(
                ADMIN, image, f'{writer}.{turn}'
            ),
        )
    finally:
        stop.set()
        turning.join()
        for node in (proxy, other):
            node.kill()
            node.start()
    assert not failed
    assert len(api.image_tag_get_all(ADMIN, image)) == 100
    other.stop()


def test_an_unresponsive_node_times_out(connect, database, proxy):
    url = f'{through(database, proxy)}&{_SHORT_TIMEOUT}'
    api = connect(url, seconds=1.0)
    image = new_image(api)
    proxy.silence()
    with pytest.raises(webob.exc.HTTPServiceUnavailable):
        api.image_get(ADMIN, image)


def test_no_quorum_for_writes_is_503_and_reads_continue(connect, database):
    """A lock that is never released simulates a lost quorum."""
    api = connect(f'{database}&{_SHORT_TIMEOUT}', seconds=1.0)
    image = new_image(api)
    # With the plugin, the server would end the idle transaction.
    blocker = sa.create_engine(cockroach.plain(database), pool_size=1)
    with blocker.begin() as connection:
        connection.execute(
            sa.text('SELECT 1 FROM images WHERE id = :id FOR UPDATE'),
            {'id': image},
        )
        with pytest.raises(webob.exc.HTTPServiceUnavailable) as refused:
            api.image_update(ADMIN, image, {'name': 'x'})
        assert refused.value.headers['Retry-After']
        assert api.image_get(ADMIN, image)['name'] is None
    blocker.dispose()
    api.image_update(ADMIN, image, {'name': 'x'})


def test_an_exhausted_connection_pool_is_503(connect, database):
    limits = {'max_pool_size': 1, 'max_overflow': 0, 'pool_timeout': 1}
    connect(database)  # registers the options
    with contextlib.ExitStack() as stack:
        for name, value in limits.items():
            cfg.CONF.set_override(name, value, 'database')
            stack.callback(cfg.CONF.clear_override, name, 'database')
        api = connect(database)
        stack.enter_context(sql_api.get_engine().connect())
        with pytest.raises(webob.exc.HTTPServiceUnavailable):
            new_image(api)


def test_a_forked_process_leaves_its_parents_connections_alone(database):
    """Some servers fork after loading the application."""
    engine = sa.create_engine(database)
    with engine.connect() as connection:
        backend = connection.execute(
            sa.text('SELECT pg_backend_pid()')
        ).scalar()
    child = os.fork()
    if child == 0:
        code = 1
        try:
            with engine.connect() as connection:
                code = int(
                    connection.execute(
                        sa.text('SELECT pg_backend_pid()')
                    ).scalar()
                    == backend
                )
        finally:
            os._exit(code)
    assert os.waitpid(child, 0)[1] == 0
    with engine.connect() as connection:
        assert (
            connection.execute(sa.text('SELECT pg_backend_pid()')).scalar()
            == backend
        )
    engine.dispose()


# -- round trips -----------------------------------------------------------
def test_a_fork_holds_no_locks_of_a_parent_that_is_killed(database):
    """An inherited socket would keep the server waiting for the child."""
    engine = sa.create_engine(plugin.with_plugin(make_url(database)))
    lock = sa.text('UPDATE counted SET n = n + 1')
    with engine.begin() as connection:
        connection.execute(sa.text('CREATE TABLE counted (n INT)'))
    with engine.begin() as connection:
        connection.execute(sa.text('INSERT INTO counted VALUES (1)'))
    engine.dispose()
    read, write = os.pipe()
    parent = os.fork()
    if not parent:
        with engine.begin() as connection:
            connection.execute(lock)
            child = os.fork()
            if not child:
                time.sleep(600)
            os.write(write, b'%d' % child)
            os.kill(os.getpid(), signal.SIGKILL)
    os.waitpid(parent, 0)
    child = int(os.read(read, 20))
    try:
        with engine.begin() as connection:
            connection.execute(lock)
    finally:
        os.kill(child, signal.SIGKILL)
        engine.dispose()


def test_a_client_that_is_stopped_does_not_keep_rows_locked(database):
    """The same applies if another process keeps the client's socket open."""
    engine = sa.create_engine(f'{database}&geo_statement_timeout=60')
    with engine.begin() as connection:
        connection.execute(sa.text('CREATE TABLE awaited (n INT)'))
        connection.execute(sa.text('INSERT INTO awaited VALUES (1)'))
    lock = sa.text('UPDATE awaited SET n = n + 1')
    stopped = sa.create_engine(
        plugin.with_plugin(make_url(f'{database}&{_SHORT_TIMEOUT}'))
    )
    with stopped.connect() as silent:
        silent.execute(lock)
        with engine.begin() as connection:
            connection.execute(lock)
        with pytest.raises(sa.exc.OperationalError):
            silent.commit()
    stopped.dispose()
    engine.dispose()


def test_connecting_does_not_ask_for_kerberos(database):
    """The Kerberos library holds a lock while connecting. A process forked at
    that moment can never acquire it, and hangs on its first connection.
    """
    engine = sa.create_engine(plugin.with_plugin(make_url(database)))
    with engine.connect() as connection:
        parameters = (
            connection.connection.dbapi_connection.get_dsn_parameters()
        )
    engine.dispose()
    assert parameters['gssencmode'] == 'disable'


def count_round_trips(api, proxy):
    """Return the number of round trips of each call."""
    image = new_image(api)
    task = new_task(api, image)

    def trips(call):
        # warm up: connect, and learn how many statements each read needs
        call()
        before = len(proxy.asked)
        call()
        return len(proxy.asked) - before

    def destroyed():
        images.append(new_image(api))
        return api.image_destroy(ADMIN, images[-1])

    images = []
    created = trips(lambda: new_image(api))
    return {
        'show': trips(lambda: api.image_get(ADMIN, image)),
        'list': trips(lambda: api.image_get_all(ADMIN)),
        'create': created,
        'update': trips(lambda: api.image_update(ADMIN, image, {'name': 'x'})),
        'tag': trips(
            lambda: api.image_tag_create(ADMIN, image, uuid.uuid4().hex)
        ),
        'task update': trips(
            lambda: api.task_update(ADMIN, task, {'message': 'y'})
        ),
        'delete': trips(destroyed) - created,
    }


@pytest.mark.skipif(
    bool(cockroach.GIVEN),
    reason='the proxy reads the wire '
    'without TLS, and compares with PostgreSQL',
)
def test_round_trips_are_fewer_than_stock(connect, database, proxy):
    """``doc/source/cockroachdb.rst`` has the table that this prints."""
    rules = ImagePlacement(memory_store('paris'))
    api = PlacementAPI(
        connect(through(database, proxy)), 'paris', lambda: rules
    )
    ours = count_round_trips(api, proxy)
    plain = (
        make_url(through(database, proxy))
        .set(drivername='postgresql+psycopg2')
        .difference_update_query(['plugin'])
    )
    connect(plain.render_as_string(hide_password=False))
    stock = count_round_trips(sql_api, proxy)
    print(f'stock {stock}\nours  {ours}')
    assert ours['show'] == ours['list'] == 1
    assert ours['tag'] == 2
    assert all(ours[name] < stock[name] for name in ours)
