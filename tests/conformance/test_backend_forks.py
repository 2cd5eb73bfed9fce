# SPDX-License-Identifier: Apache-2.0
"""P1: a backend opened before a fork works in both processes, and no
acknowledged write is lost when the parent exits.
"""

import os
import subprocess
import sys

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Trait
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from tests.support.harness import tiers
from tests.support.servers import forked_workers, metadata_backends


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
        [(name, 'threads') for name in ('memory', 'sqlite')]
        + [('sqlite', 'kill')],
    ),
)
def test_p1_a_backend_opened_before_a_fork_survives_the_parent(
    name, how, tmp_path
):
    url = metadata_backends.url(name, tmp_path)
    probe = open_backend(url)
    durable = Trait.DURABLE in probe.traits
    probe.close()
    if not durable:
        pytest.skip('does not apply: the backend is not durable')
    result = subprocess.run(
        [
            sys.executable,
            '-W',
            'ignore',
            '-m',
            'tests.support.servers.forked_workers',
            url,
            tmp_path,
            how,
        ],
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert 'Traceback' not in result.stderr, result.stderr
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


# Runs in its own process: after a fork that bypasses Python's fork hooks, a
# process with other threads can deadlock.
_RAW_FORK_SCRIPT = """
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


def test_p1_sqlite_is_rejected_after_a_fork_without_hooks(tmp_path):
    """The child would not hold the locks that its connection records as
    held.
    """
    url = f'sqlite:///{tmp_path}/m.db'
    subprocess.run(
        [sys.executable, '-W', 'ignore', '-c', _RAW_FORK_SCRIPT, url],
        check=True,
        timeout=60,
    )
    data_api = api.load(url)
    assert len(list(data_api.records.list('image'))) == 2
    data_api.close()


def test_a_hung_call_delays_a_fork_only_until_the_timeout(
    tmp_path, monkeypatch
):
    from glance_geo.disk import sqlite

    monkeypatch.setattr(sqlite, '_FORK_SECONDS', 0.2)
    backend = open_backend(f'sqlite:///{tmp_path}/m.db')
    with backend._transaction():
        pid = os.fork()  # while this thread uses a connection
        if pid == 0:
            try:
                backend.get('a')
            except errors.BackendUnavailable:
                os._exit(7)
            finally:
                os._exit(9)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7
    backend.put('a', b'', None, ())
    backend.close()
