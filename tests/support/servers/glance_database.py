# SPDX-License-Identifier: Apache-2.0
"""Glance's own SQL database, by default in the dialect of CockroachDB."""

import threading
import traceback
import uuid

import glance.db.sqlalchemy.api as sql_api
import pytest
import sqlalchemy as sa
from glance.context import RequestContext
from glance.db.sqlalchemy import models, models_metadef
from oslo_config import cfg
from oslo_db import options
from sqlalchemy.engine import make_url

from glance_geo.db.sql import calls, plugin
from tests.support.servers import cockroach, mariadb
from tests.support.servers.sql_proxy import SQLProxy

ADMIN = RequestContext(is_admin=True, project_id='t')


@pytest.fixture(scope='module')
def galera():
    yield from mariadb.galera_cluster()


def empty_database(request, kind):
    """Return the URL of a new database on a kind of server."""
    if kind == 'galera':
        return request.getfixturevalue('galera')[0].database()
    if kind == 'mariadb':
        return mariadb.shared_server().database()
    if kind == 'postgresql':
        return cockroach.durable_server().native_database()
    return cockroach.database()


def with_tables(request, kind):
    """Return the URL, with the plugin, of a database with Glance's tables."""
    url = empty_database(request, kind)
    url = plugin.with_plugin(make_url(url)).render_as_string(False)
    engine = sa.create_engine(url)
    models.register_models(engine)
    models_metadef.register_models(engine)
    engine.dispose()
    return url


@pytest.fixture(scope='module')
def database(request):
    return with_tables(request, getattr(request, 'param', cockroach.NAME))


@pytest.fixture
def connect():
    """Return a function that gives the data API over a URL."""
    opened = []

    def over(url, seconds=15.0):
        options.set_defaults(cfg.CONF, connection=url)
        cfg.CONF.set_override('connection', url, group='database')
        cfg.CONF.set_override('max_retries', 0, group='database')
        sql_api.clear_db_env()
        opened.append(sql_api.get_engine())
        return calls.RetryingAPI(sql_api, seconds)

    yield over
    for engine in opened:
        engine.dispose()
    cfg.CONF.clear_override('connection', group='database')
    cfg.CONF.clear_override('max_retries', group='database')
    sql_api.clear_db_env()


@pytest.fixture
def api(connect, database):
    # A long timeout, so that a busy machine does not cause failures.
    return connect(database, seconds=120.0)


def through(database, *proxies):
    """Return a database's URL with proxies in place of its nodes."""
    url = make_url(database).set(host=None, port=None)
    query = {
        **url.query,
        'host': tuple(f'127.0.0.1:{proxy.port}' for proxy in proxies),
    }
    return url.set(query=query).render_as_string(hide_password=False)


@pytest.fixture
def proxy(database):
    sql_proxy = SQLProxy(database)
    yield sql_proxy
    sql_proxy.stop()


def new_image(api, **values):
    return api.image_create(
        ADMIN,
        {
            'id': str(uuid.uuid4()),
            'status': 'queued',
            'owner': 't',
            'visibility': 'private',
            'container_format': 'bare',
            'disk_format': 'raw',
            'properties': {},
            **values,
        },
    )['id']


def run_concurrently(writers, turns, call):
    """Run ``call(writer, turn)`` in threads; return the failures."""
    failed = []

    def run(writer):
        for turn in range(turns):
            try:
                call(writer, turn)
            except Exception as error:
                failed.append(
                    (
                        writer,
                        turn,
                        error,
                        ''.join(traceback.format_exception(error)),
                    )
                )
                print(failed[-1][3])

    threads = [threading.Thread(target=run, args=(n,)) for n in range(writers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return failed


def new_task(api, image, message='m'):
    return api.task_create(
        ADMIN,
        {
            'id': str(uuid.uuid4()),
            'type': 'import',
            'status': 'pending',
            'owner': 't',
            'image_id': image,
            'input': {'a': 'b'},
            'message': message,
        },
    )['id']
