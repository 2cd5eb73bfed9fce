# SPDX-License-Identifier: Apache-2.0
"""Glance's own functional v2 API tests, on our data API and our store.

Every test class of ``glance.tests.functional.v2`` (in-process) is subclassed
once: the embedded engine takes SQL's place, ``geo`` stores the place of
``file`` stores. ``doc/source/glance-tests.rst`` explains each test that ends
differently from the stock run; the list here is checked both ways, so that a
difference can neither appear nor vanish unnoticed.

All of them run on SQLite each time. On the other engines they are long: that
every engine keeps the rules of the data API is for ``test_glance_data_api``
and the conformance tests to show, which run on all of them each time.
"""

import copy
import functools
import importlib
import inspect
import os
import pkgutil
import socket
import sys
from importlib import metadata

import glance.tests.functional.v2 as v2
import pytest
from glance.tests import functional
from oslo_db import options as db_options

from tests.support import engines
from tests.support.glance_tests import CONF, OnGeo

_LOOKS_INTO_FILES = (
    'looks for the image in the folder of a file store, or '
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

_resolve = socket.getaddrinfo


def _getaddrinfo(host, *arguments, **options):
    """Resolve the two names that the tests use also without a resolver."""
    if host == 'localhost.':
        host = 'localhost'
    elif host == 'example.com.':
        host = '192.0.2.1'
    return _resolve(host, *arguments, **options)


@pytest.fixture(autouse=True)
def in_glance_work_folder(glance_work_folder, monkeypatch):
    monkeypatch.chdir(glance_work_folder)
    monkeypatch.setattr(socket, 'getaddrinfo', _getaddrinfo)


@pytest.fixture(autouse=True)
def with_fresh_samples(request, monkeypatch):
    """Some tests change the samples of their module, which run once only
    where Glance runs them."""
    for its in request.cls.__mro__:
        if its.__module__.startswith(v2.__name__):
            module = sys.modules[its.__module__]
            for name, value in vars(module).items():
                if name.isupper() and isinstance(value, dict):
                    monkeypatch.setattr(module, name, copy.deepcopy(value))


def _classes():
    for module in pkgutil.iter_modules(v2.__path__):
        if not module.name.startswith('test_'):
            continue
        loaded = importlib.import_module(f'{v2.__name__}.{module.name}')
        for name, its in inspect.getmembers(loaded, inspect.isclass):
            if (
                issubclass(its, functional.SynchronousAPIBase)
                and its.__module__ == loaded.__name__
            ):
                yield module.name, name, its


def _define():
    stock = bool(os.environ.get('GLANCE_GEO_TEST_STOCK'))
    if stock:
        db_options.set_defaults(CONF)
    for module, name, its in _classes():
        made = f'{name}_{module.removeprefix("test_")}'
        if stock:
            globals()[made] = type(made, (its,), {'__module__': __name__})
            continue
        different = {
            test: pytest.mark.xfail(reason=why, strict=True)(
                _again(getattr(its, test))
            )
            for test, why in DIFFERENCES.items()
            if hasattr(its, test)
        }
        for engine in engines.PRODUCTS:
            on = type(
                f'{made}_on_{engine}',
                (OnGeo, its),
                {
                    '__module__': __name__,
                    'metadata_engine': engine,
                    **different,
                },
            )
            globals()[on.__name__] = (
                on if engine == 'sqlite' else pytest.mark.long(on)
            )


def _again(test):
    """Return the same test as another function, to carry its own mark."""

    @functools.wraps(test)
    def run(self):
        return test(self)

    return run


_define()
