# SPDX-License-Identifier: Apache-2.0
"""P1: an engine that was opened before a fork serves both sides of it, and
nothing that was acknowledged is lost when the process that forked ends."""

import os
import subprocess
import sys

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Trait
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from tests.support import forked_workers, metadata_backends, tiers


@pytest.mark.parametrize(
    'name, how',
    tiers.variants(
        [
            (name, how)
            for name in metadata_backends.NAMES
            for how in (
                forked_workers.HOWS if name == 'sqlite' else ('threads',)
            )
        ],
        [(name, 'threads') for name in ('memory', 'sqlite', 'redis')]
        + [('sqlite', 'kill')],
    ),
)
def test_p1_opened_before_a_fork_used_by_both_sides_the_parent_ends(
    name, how, tmp_path
):
    url = metadata_backends.url(name, tmp_path)
    with_open = open_backend(url)
    durable = Trait.DURABLE in with_open.traits
    with_open.close()
    if not durable:
        pytest.skip('does not apply: the backend is not durable')
    done = subprocess.run(
        [
            sys.executable,
            '-W',
            'ignore',
            '-m',
            'tests.support.forked_workers',
            url,
            tmp_path,
            how,
        ],
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert 'Traceback' not in done.stderr, done.stderr
    written = [
        line
        for path in tmp_path.glob('*.written')
        for line in path.read_text().split()
    ]
    assert len(written) >= 3 * forked_workers.WRITES
    store = RecordStore(open_backend(url), 'paris')
    shared = store.get('image', 'shared')
    lost = [
        line
        for line in written
        if store.get('image', line) is None
        or f'prop:{line}' not in shared.fields
    ]
    listed = {record.id for record in store.list('image')}
    store.backend.close()
    assert not lost, f'{len(lost)} of {len(written)}: {lost[:5]}'
    assert set(written) <= listed
    dots = [dot for siblings in shared.fields.values() for dot in siblings]
    assert len(dots) == len(set(dots))


# In a process of its own: one that has other threads may wait for them for
# ever after a fork that nobody told Python of.
_UNTOLD = """
import ctypes, os, sys
from glance_geo.core import errors
from glance_geo.db import api

data_api = api.load(sys.argv[1])
data_api.records.update('image', 'i', lambda present: {'name': 'x'})
pid = ctypes.PyDLL(None).fork()
if pid == 0:
    try:
        data_api.records.get('image', 'i')
    except errors.BackendUnavailable as error:
        os._exit(7 if 'lazy-apps' in str(error) else 8)
    finally:
        os._exit(9)
assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7
data_api.records.update('image', 'j', lambda present: {'name': 'x'})
data_api.close()
"""


def test_p1_sqlite_that_is_open_at_a_fork_nobody_told_of_is_refused(tmp_path):
    """The child would hold none of the locks that it believes to hold."""
    url = f'sqlite:///{tmp_path}/m.db'
    subprocess.run(
        [sys.executable, '-W', 'ignore', '-c', _UNTOLD, url],
        check=True,
        timeout=60,
    )
    data_api = api.load(url)
    assert len(list(data_api.records.list('image'))) == 2
    data_api.close()


def test_a_call_that_hangs_holds_up_a_fork_only_so_long(tmp_path, monkeypatch):
    from glance_geo.disk import sqlite

    monkeypatch.setattr(sqlite, '_FORK_SECONDS', 0.2)
    engine = open_backend(f'sqlite:///{tmp_path}/m.db')
    with engine._transaction():
        pid = os.fork()  # by who has a connection in use
        if pid == 0:
            try:
                engine.get('a')
            except errors.BackendUnavailable:
                os._exit(7)
            finally:
                os._exit(9)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7
    engine.put('a', b'', None, ())
    engine.close()
