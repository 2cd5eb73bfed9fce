# SPDX-License-Identifier: Apache-2.0
"""Files created by commands run as root are writable by the Glance user."""

import ast
import io
import os
import re
import sqlite3
from pathlib import Path

import pytest

import glance_geo
from glance_geo.disk import ownership, sqlite
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.upload import upload
from tests.support.agents.membership import bootstrap
from tests.support.harness.requirements import needs_root
from tests.support.image_data.chunks import IMAGE
from tests.support.sites.migrations import command

USER = 12345
GROUP = 23456

#: Calls that create a file or directory. Only ``ownership`` may use them.
CREATING_CALLS = {
    'mkdir',
    'makedirs',
    'mknod',
    'write_text',
    'write_bytes',
    'touch',
    'mkdtemp',
    'mkstemp',
    'NamedTemporaryFile',
    'TemporaryDirectory',
    'copy2',
    'copyfile',
    'copytree',
    'connect',
}


def _creates_file(call):
    """Return whether a call could create a file owned by root."""
    name, text = ast.unparse(call.func), ast.unparse(call)
    if name.endswith('open'):
        return 'opener=' not in text and re.search(
            r"O_CREAT|'[wxa]b?\+?'", text
        )
    module, _, method = name.rpartition('.')
    return method in CREATING_CALLS and (
        method != 'connect' or module == 'sqlite3'
    )


def test_only_the_ownership_module_creates_files():
    directory = Path(glance_geo.__file__).parent
    elsewhere = [
        f'{path.relative_to(directory)}:{call.lineno}: {ast.unparse(call)}'
        for path in sorted(directory.rglob('*.py'))
        for call in ast.walk(ast.parse(path.read_text()))
        if isinstance(call, ast.Call)
        and _creates_file(call)
        and path.name != 'ownership.py'
    ]
    allowed = (
        'assembly/encoder.py',  # a setting in /proc
        'assembly/scratch_database.py',  # a temporary directory
        'conf/location_keys.py',  # keeps the owner of the replaced file
        'disk/probe.py',  # an anonymous temporary file
        'disk/sqlite.py',  # the file is created beforehand
        'store/chunks/inventory.py',  # an anonymous temporary database
    )
    assert [line for line in elsewhere if not line.startswith(allowed)] == []


# -- commands run as root ----------------------------------------------------
CONF = """\
[DEFAULT]
enabled_backends = geo:geo
[glance_geo]
site_name = nantes
metadata_backend = sqlite:///{data}/deep/nantes.db
fence_dir = {data}
agent_socket = {data}/run/none.sock
[geo]
geo_store_datadir = {data}/chunks
"""


class Node:
    """A node whose data belongs to the user that runs Glance."""

    def __init__(self, directory):
        self.data = directory / 'data'
        self.data.mkdir(mode=0o750)
        self.config = directory / 'glance-api.conf'
        self.config.write_text(CONF.format(data=self.data))
        self.give()

    def give(self):
        for path in (self.data, *self.data.rglob('*')):
            os.chown(path, USER, GROUP)

    def run(self, *arguments):
        return command(self.config, *arguments, '-f', 'json')

    def not_theirs(self):
        """Return the paths that the Glance user cannot write."""
        return [
            str(path)
            for path in (self.data, *self.data.rglob('*'))
            if (stat := path.lstat()).st_uid != USER
            or stat.st_gid != GROUP
            or not stat.st_mode & 0o200
        ]


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


@needs_root
def test_created_files_belong_to_the_directory_owner(node, tmp_path, rng):
    definitions = tmp_path / 'metadefs'
    definitions.mkdir()
    (definitions / 'a.json').write_text('{"namespace": "N"}')
    node.run('metadefs', 'load', '--path', str(definitions))
    assert node.not_theirs() == []
    store = ChunkStore(node.data / 'chunks', 'geo at nantes/nantes')
    data = rng.randbytes(100_000)
    upload(store, IMAGE, '0' * 16, io.BytesIO(data), len(data), 'sha512')
    store.collect()
    assert list(node.data.rglob('*.pack'))
    # SQLite's auxiliary files exist while the database is open.
    assert list(node.data.rglob('*-wal')) and list(node.data.rglob('*-shm'))
    assert node.not_theirs() == []
    store.close()
    for arguments in (
        ('store', 'rebuild-index'),
        ('backup', 'create', str(node.data / 'backup'), '--data', 'none'),
    ):
        node.run(*arguments)
        assert node.not_theirs() == [], arguments
    assert list(node.data.rglob('index.db.*'))


@needs_root
def test_a_bootstrap_by_root_preserves_ownership(make_cloud, node):
    paris, nantes = make_cloud('paris', 'nantes')
    nantes.stop()
    nantes.images.create()
    nantes.stop()
    node.data = nantes.data
    node.give()
    assert bootstrap(nantes, paris).output['exported'] == 1
    assert node.not_theirs() == []


@needs_root
def test_keys_that_root_renews_are_readable_to_the_group(tmp_path):
    keys = tmp_path / 'etc'
    keys.mkdir()
    os.chown(keys, 0, GROUP)
    for arguments in (
        ('ca', 'init', '--dir', f'{tmp_path}/ca'),
        *[
            (
                'site',
                'init',
                'paris',
                '--ca-dir',
                f'{tmp_path}/ca',
                '--dir',
                str(keys),
                '--address',
                '127.0.0.1',
                '--overwrite',
            )
        ]
        * 2,
    ):
        command('/dev/null', *arguments)
    assert {
        (path.stat().st_gid, path.stat().st_mode & 0o040)
        for path in keys.iterdir()
    } == {(GROUP, 0o040)}


@needs_root
def test_a_database_that_is_open_is_not_touched(node):
    """Closing a file releases all locks that this process holds on it."""
    path = node.data / 'a.db'
    first = sqlite.connect(path)
    first.execute('CREATE TABLE t (a)')
    first.execute('BEGIN EXCLUSIVE')
    ownership.make_database(path)
    second = sqlite.connect(path)
    second.execute('PRAGMA busy_timeout=0')
    with pytest.raises(sqlite3.OperationalError, match='locked'):
        second.execute('BEGIN IMMEDIATE')
    assert node.not_theirs() == []
