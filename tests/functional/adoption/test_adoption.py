# SPDX-License-Identifier: Apache-2.0
"""Adoption of a stock Glance, with SQL and a file store, as a site."""

import json
import signal
import subprocess
import sys

import pytest

from tests.support.sites.labs import Client, Stores, command, serve, wait

pytestmark = pytest.mark.real_servers

# The site will know this store by another name.
_STOCK = """\
[DEFAULT]
enabled_backends = old:file
[glance_store]
default_backend = old
[old]
filesystem_store_datadir = {directory}/files
[os_glance_staging_store]
filesystem_store_datadir = {directory}/staging
[os_glance_tasks_store]
filesystem_store_datadir = {directory}/tasks
[database]
connection = sqlite:///{directory}/glance.db
[paste_deploy]
flavor = lab
config_file = {directory}/etc/glance-api-paste.ini
"""
# Runs the command and kills it after it has read three quarters of an image's
# file, or after it has deleted that file.
_KILLED = """\
import os, signal, sys
from glance_geo.cmd.main import main
from glance_store._drivers.filesystem import ChunkedFile
image, blocks, unlink = sys.argv[1], ChunkedFile.__iter__, os.unlink
def read(file):
    for block in blocks(file):
        if file.filepath.endswith(image) and file.fp.tell() > 6 << 20:
            os.kill(os.getpid(), signal.SIGKILL)
        yield block
def delete(path, **more):
    unlink(path, **more)
    if str(path).endswith(image):
        os.kill(os.getpid(), signal.SIGKILL)
ChunkedFile.__iter__, os.unlink = read, delete
main(sys.argv[2:])
"""
_ADOPT = 'store', 'adopt', '--from', 'file'
_ADMIN = 'admin:demo:admin'
_SIZES = {
    'empty': 0,
    'small': 1000,
    'deactivated': 2000,
    'missing': 3000,
    'damaged': 4000,
    'middle': 8 << 20,
    'large': 9 << 20,
}
_GOOD = 'empty', 'small', 'middle', 'large'
_BAD = 'deactivated', 'missing', 'damaged'


@pytest.fixture
def lab(tmp_path):
    yield from serve(
        tmp_path / 'lab',
        ('paris', 'rennes'),
        stores=Stores(('geo', 'file')),
        apis=['rennes'],
    )


def fill_a_stock_glance(lab, data):
    """Run a stock Glance at paris; return the image IDs and the listing."""
    directory = lab.directory / 'paris'
    config = directory / 'etc' / 'glance-api.conf'
    paste = config.with_name('glance-api-paste.ini')
    originals = {path: path.read_text() for path in (config, paste)}
    config.write_text(_STOCK.format(directory=directory))
    paste.write_text(originals[paste].replace('egg:glance_geo#geo', ''))
    command(lab, 'paris', 'glance-manage', '--config-file', config, 'db_sync')
    lab.start('paris', 'glance-api')
    user = Client(lab, 'paris')
    ids = {
        name: user.create(name, content, tags=['old'], os_distro='debian')
        for name, content in data.items()
    }
    user.create('queued')
    Client(lab, 'paris', _ADMIN).http.post(
        f'/v2/images/{ids["deactivated"]}/actions/deactivate'
    ).raise_for_status()
    listed = user.listed()
    lab.kill('paris', 'glance-api')
    for path, text in originals.items():
        path.write_text(text)
    return ids, listed


def adopt(lab, *options):
    """Run the command; return its exit code, and each image's state."""
    arguments = *_ADOPT, *options, '--all', '-f', 'json'
    result = command(lab, 'paris', 'glance-geo', *arguments, check=False)
    assert result.returncode in (0, 2), result.stderr
    rows = json.loads(result.stdout)
    return result.returncode, {row['name']: row['state'] for row in rows}


def kill_at(lab, image, *options):
    argv, environment = lab.command(
        'paris', [sys.executable, '-c', _KILLED, image, *_ADOPT, *options]
    )
    assert subprocess.run(argv, env=environment).returncode == -signal.SIGKILL


def test_p1_adoption_of_a_stock_glance_resumes_after_a_kill(lab, rng):
    data = {name: rng.randbytes(size) for name, size in _SIZES.items()}
    ids, listed = fill_a_stock_glance(lab, data)
    files, database = (
        lab.directory / 'paris' / n for n in ('files', 'glance.db')
    )
    (files / ids['missing']).unlink()
    (files / ids['damaged']).write_bytes(data['damaged'][::-1])
    before = {path: path.read_bytes() for path in (database, *files.iterdir())}
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')

    def serves(client, names=_GOOD):
        answers = {name: client.read(ids[name]) for name in names}
        return all(
            answer.is_success and answer.content == data[name]
            for name, answer in answers.items()
        )

    source = '--database', f'sqlite:///{database}'
    kill_at(lab, ids['middle'], *source)
    assert adopt(lab, *source, '--metadata-only') == (0, {})
    wait(lambda: rennes.listed().keys() == listed.keys(), 120)
    for image, now in rennes.listed().items():
        assert {name: now[name] for name in listed[image]} == listed[image]
    assert rennes.read(ids['middle']).status_code == 403
    lab.start('paris', 'glance-api')
    assert serves(paris)
    paris.set(ids['large'], os_distro='changed since')

    assert adopt(lab, *source) == (
        2,
        dict.fromkeys(('empty', 'small'), 'present')
        | dict.fromkeys(('middle', 'large'), 'copied')
        | {name: name for name in _BAD},
    )
    assert adopt(lab, '--image', 'small') == (0, {'small': 'present'})
    assert paris.show(ids['large'])['os_distro'] == 'changed since'
    assert all(
        path.read_bytes() == content for path, content in before.items()
    )

    kill_at(lab, ids['middle'], '--delete-old')
    assert serves(paris)
    assert adopt(lab, '--delete-old') == (
        2,
        dict.fromkeys(('middle', 'large'), 'deleted')
        | dict.fromkeys(_BAD, 'kept'),
    )

    for name in 'missing', 'damaged':
        (files / ids[name]).write_bytes(data[name])
    assert adopt(lab, '--include-deactivated') == (
        0,
        dict.fromkeys(_BAD, 'copied'),
    )
    assert adopt(lab, '--delete-old') == (0, dict.fromkeys(_BAD, 'deleted'))
    assert not list(files.iterdir())
    command(lab, 'paris', 'glance-geo', 'store', 'gc')
    assert paris.read(ids['deactivated']).status_code == 403
    assert serves(Client(lab, 'paris', _ADMIN), data)
    wait(lambda: serves(Client(lab, 'rennes', _ADMIN), data), 120)
