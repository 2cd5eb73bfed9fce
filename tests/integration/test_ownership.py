# SPDX-License-Identifier: Apache-2.0
"""What root's commands make can be written by the user that runs Glance."""

import ast
import io
import os
import re
import shutil
import sqlite3
from pathlib import Path

import pytest

import glance_geo
from glance_geo.disk import ownership, sqlite
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.upload import upload
from tests.support import manual_sync
from tests.support.agents import IMAGE
from tests.support.migrations import command
from tests.support.rebootstrap import Nantes

pytestmark = pytest.mark.system

sites = manual_sync.sites  # a fixture

USER, GROUP = 12345, 23456
as_root = pytest.mark.skipif(
    os.geteuid() != 0,
    reason='only root can give files away: run the tests as root',
)

#: What makes a file or folder, and may be called in ``ownership`` alone.
MAKES = {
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


def _makes(call):
    """Say whether a call could make a file of root's."""
    name, text = ast.unparse(call.func), ast.unparse(call)
    if name.endswith('open'):
        return 'opener=' not in text and re.search(
            r"O_CREAT|'[wxa]b?\+?'", text
        )
    module, _, method = name.rpartition('.')
    return method in MAKES and (method != 'connect' or module == 'sqlite3')


def test_files_are_made_in_one_place():
    folder = Path(glance_geo.__file__).parent
    elsewhere = [
        f'{path.relative_to(folder)}:{call.lineno}: {ast.unparse(call)}'
        for path in sorted(folder.rglob('*.py'))
        for call in ast.walk(ast.parse(path.read_text()))
        if isinstance(call, ast.Call)
        and _makes(call)
        and path.name != 'ownership.py'
    ]
    allowed = (
        'conf/location_keys.py',  # has the owner of what it replaces
        'disk/sqlite.py',  # its file is made before
        'operations/join.py',  # a folder that goes with the call
        'store/chunks/inventory.py',  # a temporary database without a name
    )
    assert [line for line in elsewhere if not line.startswith(allowed)] == []


# -- as an operator does it, who is root -------------------------------------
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

    def __init__(self, folder):
        self.data = folder / 'data'
        self.data.mkdir(mode=0o750)
        self.config = folder / 'glance-api.conf'
        self.config.write_text(CONF.format(data=self.data))
        self.give()

    def give(self):
        for path in (self.data, *self.data.rglob('*')):
            os.chown(path, USER, GROUP)

    def run(self, *arguments):
        return command(self.config, *arguments, '-f', 'json')

    def not_theirs(self):
        """Return what its user can't write."""
        return [
            str(path)
            for path in (self.data, *self.data.rglob('*'))
            if (found := path.lstat()).st_uid != USER
            or found.st_gid != GROUP
            or not found.st_mode & 0o200
        ]


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


@as_root
def test_what_commands_make_belongs_to_the_folders_owner(node, tmp_path, rng):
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
    # SQLite's own files, which are there while somebody has it open.
    assert list(node.data.rglob('*-wal')) and list(node.data.rglob('*-shm'))
    assert node.not_theirs() == []
    store.close()
    for arguments in (
        ('store', 'rebuild-index'),
        ('metadata', 'export', str(node.data / 'all.geo')),
    ):
        node.run(*arguments)
        assert node.not_theirs() == [], arguments
    assert list(node.data.rglob('index.db.*'))


@as_root
def test_a_site_that_root_begins_anew_is_still_its_users(sites, tmp_path):
    here = tmp_path / 'here'
    here.mkdir()
    nantes = Nantes(sites, here)
    node = Node(tmp_path)
    shutil.rmtree(node.data)
    node.data = here
    node.give()
    nantes.bootstrap()
    assert nantes.file.exists() and node.not_theirs() == []


@as_root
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


@as_root
def test_a_database_that_is_open_is_not_touched(node):
    """Closing a file gives up what this process has locked in it."""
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
