# SPDX-License-Identifier: Apache-2.0
"""The inputs of the golden files. Add new ones, but never change a value."""

import contextlib
import datetime
import hashlib
import json
import time
import types
import uuid
from pathlib import Path
from unittest import mock

from oslo_utils import timeutils

from glance_geo.core import topology

ROOT = Path(__file__).parents[2] / 'data' / 'golden'
KEYS = 'throwaway-test-keys'
_ID = '00000000-0000-4000-8000-{:012d}'
IMAGE = _ID.format(1)
UPDATED = _ID.format(2)
QUEUED = _ID.format(3)
DELETED = _ID.format(4)
PURGED = _ID.format(5)
TASK = _ID.format(6)
ALSO_PURGED = _ID.format(7)
CID = 'bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku'
NONCE = '0' * 16
CACHE_NODE = 'http://paris.example:9292'
#: 2020-01-01. The node certificates and all retention periods have expired
#: since, so a test that uses the real date fails now and not in some years.
NOW = 1_577_836_800
NOW_US = NOW * 1_000_000


def noise(size, seed=b''):
    """Return incompressible bytes that are equal in all Python versions."""
    return hashlib.shake_256(seed).digest(size)


#: A compressed chunk, a hole and an uncompressed chunk.
CONTENT = (b'text ' * 20_000)[:65536] + bytes(65536) + noise(6000)
UPDATED_CONTENT = CONTENT[:-3000] + b'update' + CONTENT[-3000:]
SMALL_CONTENT = noise(100, b'small')
DELTA_BASE = noise(32768).hex().encode()
DELTA_TARGET = DELTA_BASE[:9000] + b'update' + DELTA_BASE[9006:]


@contextlib.contextmanager
def fixed_date():
    """Stop the wall clock at ``NOW``. The monotonic clock keeps running."""
    is_fixed = True

    def patch(module, name, value):
        # A module that is imported meanwhile may keep the replacement.
        real = getattr(module, name)
        return mock.patch.object(
            module, name, lambda *a, **k: value if is_fixed else real(*a, **k)
        )

    with (
        patch(time, 'time', float(NOW)),
        patch(time, 'time_ns', NOW_US * 1000),
        patch(timeutils, 'utcnow', datetime.datetime(2020, 1, 1)),
    ):
        try:
            yield
        finally:
            is_fixed = False


def fixed_incarnation():
    """Give every copy of a database the same new incarnation.

    A recorded ``base`` is a digest of the server's version vector.
    """
    fixed = types.SimpleNamespace(uuid4=lambda: uuid.UUID(int=0))
    return mock.patch.object(topology, 'uuid', fixed)


def _to_json(value):
    if isinstance(value, bytes):
        return {'hex': value.hex()}
    return {'time': value.isoformat()}


def _from_json(value):
    if value.keys() == {'time'}:
        return datetime.datetime.fromisoformat(value['time'])
    return bytes.fromhex(value['hex']) if value.keys() == {'hex'} else value


def save(path, mapping):
    """Write a mapping as JSON, with one entry on each line."""
    lines = ',\n'.join(
        f'{json.dumps(key)}: {json.dumps(value, default=_to_json)}'
        for key, value in mapping.items()
    )
    path.write_text(f'{{\n{lines}\n}}\n')


def load(path):
    """Read a file that ``save`` wrote."""
    return json.loads(path.read_text(), object_hook=_from_json)
