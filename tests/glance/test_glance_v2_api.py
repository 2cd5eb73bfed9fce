# SPDX-License-Identifier: Apache-2.0
"""Glance's own functional v2 API tests, on our data API and our store.

Every in-process test class of ``glance.tests.functional.v2`` is subclassed,
with a metadata backend in place of SQL and ``geo`` stores in place of ``file``
stores. ``doc/source/glance-tests.rst`` explains each test whose result differs
from the stock run. These tests are strict expected failures, so a difference
cannot appear or disappear unnoticed.

Every run has the tests on SQLite, except for the classes that repeat the same
calls of the data API under other policies or limits. Those and the other
backends are marked long, because ``test_glance_data_api`` and the conformance
tests already check the data API on every backend.
"""

import copy
import functools
import importlib
import inspect
import os
import pkgutil
import re
import socket
import sys
from importlib import metadata

import glance.tests.functional.v2 as v2
import pytest
from glance import async_, location
from glance.api import common as api_common
from glance.tests import functional
from glance.tests.functional import ft_utils
from oslo_db import options as db_options

from tests.support.servers import metadata_backends
from tests.support.servers.servers import until
from tests.support.sites.glance_tests import CONF, OnGeo

_LOOKS_INTO_FILES = (
    'looks for the image in the directory of a file store, or '
    'makes the file driver fail'
)

#: Test -> why it can't end on geo stores as it does on file stores.
DIFFERENCES = {
    'test_stores': 'these tests put the data API in place by themselves, '
    'without what describes our stores in /v2/info/stores/detail',
    **dict.fromkeys(
        (
            'test_copy_image_revert_lifecycle',
            'test_parallel_all_stores_must_succeed_failure',
            'test_parallel_all_stores_must_succeed_failure_with_image_conversion',
            'test_parallel_all_target_stores_fail',
            'test_parallel_bare_raw_multi_store_success',
            'test_parallel_glance_direct_imports_all_stores',
            'test_parallel_partial_success_not_all_must',
        ),
        _LOOKS_INTO_FILES,
    ),
}
# Up to Glance 32, these tests run under eventlet.
if int(metadata.version('glance').partition('.')[0]) <= 32:
    DIFFERENCES['test_cache_image_queue_delete'] = (
        'counts on the image not being cached yet four requests later; the '
        'green thread that caches it needs fewer turns than on SQL'
    )

_REPETITIONS = re.compile('Policy|PropertyProtection|KeystoneQuotas')

_resolve = socket.getaddrinfo


def _getaddrinfo(host, *arguments, **options):
    """Resolve the two names that the tests use also without a resolver."""
    if host == 'localhost.':
        host = 'localhost'
    elif host == 'example.com.':
        host = '192.0.2.1'
    return _resolve(host, *arguments, **options)


@pytest.fixture(autouse=True)
def in_glance_work_directory(glance_work_directory, monkeypatch):
    monkeypatch.chdir(glance_work_directory)
    monkeypatch.setattr(socket, 'getaddrinfo', _getaddrinfo)


@pytest.fixture(autouse=True)
def hold_replacement_import(request, monkeypatch):
    """Keep the second import of ``test_import_copy_bust_lock`` running until
    the test has examined both tasks.

    Glance 30's test expects that import to be unfinished, but does not delay
    it. Later versions of the test also accept a finished import.
    """
    if request.node.name != 'test_import_copy_bust_lock':
        return
    examined = []
    get_task = request.cls._get_image_import_task
    upload = location.ImageProxy._upload_to_store

    def get_and_record(test, image_id, task_id=None):
        task = get_task(test, image_id, task_id)
        examined.append(task_id)  # Only the last call names a task.
        return task

    def upload_later(*arguments, **options):
        if examined:
            until(lambda: any(examined), what='examination of the tasks')
        return upload(*arguments, **options)

    monkeypatch.setattr(request.cls, '_get_image_import_task', get_and_record)
    monkeypatch.setattr(location.ImageProxy, '_upload_to_store', upload_later)


@pytest.fixture(autouse=True)
def with_fresh_samples(request, monkeypatch):
    """Copy the sample data that some tests modify. Upstream runs each test
    only once, but this module runs it once per backend.
    """
    for test_class in request.cls.__mro__:
        if test_class.__module__.startswith(v2.__name__):
            module = sys.modules[test_class.__module__]
            for name, value in vars(module).items():
                if name.isupper() and isinstance(value, dict):
                    monkeypatch.setattr(module, name, copy.deepcopy(value))


@pytest.fixture(autouse=True)
def stop_http_servers(monkeypatch):
    """Stop the HTTP servers that Glance's tests start and leave running."""
    # Up to Glance 32, importing Glance's tests applies eventlet's patches. A
    # server whose module was imported earlier would block every green thread.
    from http.server import HTTPServer

    servers = []
    serve_forever = HTTPServer.serve_forever

    def serve(server):
        servers.append(server)
        serve_forever(server, poll_interval=0.02)

    monkeypatch.setattr(HTTPServer, 'serve_forever', serve)
    yield
    for server in servers:
        server.shutdown()
        server.server_close()


@pytest.fixture(scope='module', autouse=True)
def release_thread_pools(no_leaks):
    """Drop the thread pools that Glance keeps for the life of a process."""
    yield
    api_common._CACHED_THREAD_POOL.clear()


@pytest.fixture(autouse=True)
def wait_for_import_tasks(monkeypatch):
    """Make Glance's waits for an active image also wait for the import task.

    The task activates the image before it releases the import lock. Glance's
    tests start the next import as soon as they see the status, and receive
    HTTP 409 if the task has not finished by then.
    """
    tasks = []
    spawn = async_.ThreadPoolModel.spawn

    def spawn_and_record(*arguments, **options):
        tasks.append(spawn(*arguments, **options))
        return tasks[-1]

    def also_wait_for_tasks(wait, *arguments, **options):
        result = wait(*arguments, **options)
        if options.get('status') == 'active':
            until(lambda: all(task.done() for task in tasks), what='import')
        return result

    monkeypatch.setattr(async_.ThreadPoolModel, 'spawn', spawn_and_record)
    for name in ('wait_for_status', 'wait_for_image_checksum_and_status'):
        wait = functools.partial(also_wait_for_tasks, getattr(ft_utils, name))
        monkeypatch.setattr(ft_utils, name, wait)


def _classes():
    for module in pkgutil.iter_modules(v2.__path__):
        if not module.name.startswith('test_'):
            continue
        loaded = importlib.import_module(f'{v2.__name__}.{module.name}')
        for name, test_class in inspect.getmembers(loaded, inspect.isclass):
            if (
                issubclass(test_class, functional.SynchronousAPIBase)
                and test_class.__module__ == loaded.__name__
            ):
                yield module.name, name, test_class


def _define():
    stock = bool(os.environ.get('GLANCE_GEO_TEST_STOCK'))
    if stock:
        db_options.set_defaults(CONF)
    for module, name, test_class in _classes():
        class_name = f'{name}_{module.removeprefix("test_")}'
        if stock:
            globals()[class_name] = type(
                class_name, (test_class,), {'__module__': __name__}
            )
            continue
        different = {
            test: pytest.mark.xfail(reason=reason, strict=True)(
                _wrap_test(getattr(test_class, test))
            )
            for test, reason in DIFFERENCES.items()
            if hasattr(test_class, test)
        }
        for backend in metadata_backends.PRODUCTS:
            subclass = type(
                f'{class_name}_on_{backend}',
                (OnGeo, test_class),
                {
                    '__module__': __name__,
                    'metadata_engine': backend,
                    **different,
                },
            )
            is_long = backend != 'sqlite' or _REPETITIONS.search(name)
            globals()[subclass.__name__] = (
                pytest.mark.long(subclass) if is_long else subclass
            )


def _wrap_test(test):
    """Wrap a test in a new function, so that it can have its own mark."""

    @functools.wraps(test)
    def run(self):
        return test(self)

    return run


_define()
