# SPDX-License-Identifier: Apache-2.0
"""Every example in the help of ``glance-geo`` runs and succeeds.

An example runs at the core site paris of a simulated cloud, unless a function
with ``@prepares`` provides another situation. Only paths, addresses, IDs and
times are replaced.

Three servers have substitutes. An SQLite file replaces Glance's MySQL
database, the protocol fake replaces Riak, and PostgreSQL replaces CockroachDB.
The examples in ``NEED_COCKROACHDB`` therefore run only as far as their first
CockroachDB statement. The ``ipfs`` examples are skipped without Kubo.
"""

import dataclasses
import functools
import hashlib
import json
import os
import shlex
import shutil
from collections.abc import Callable, Mapping
from importlib import metadata
from pathlib import Path

import pytest
import sqlalchemy as sa
from geolab import ipfs
from glance.context import get_admin_context

from glance_geo.core.records import codec
from glance_geo.db import api
from glance_geo.replication.pki import ca
from tests.support.servers import cockroach, kubo, metadata_backends
from tests.support.sites import migrations, schema_commands
from tests.support.sites.configured_site import ConfiguredSite

pytestmark = pytest.mark.real_servers

sql = migrations.sql  # a fixture

EXAMPLES = [
    example
    for entry in metadata.entry_points(group='glance_geo.cli')
    for example in entry.load().examples
]
NEED_COCKROACHDB = {
    'db locality plan --primary paris': 'only a CockroachDB administrator',
    'db locality apply --regions paris,rennes,nantes --primary paris': (
        'syntax error at or near "USING"'
    ),
}
"""Maps an example to the error that it causes on PostgreSQL."""
ADMIN = get_admin_context()
DATA = b'debian' * 1000
GLANCE_DATABASE = 'mysql+pymysql://glance@db/glance'
SITUATIONS = {}


@dataclasses.dataclass(frozen=True)
class Situation:
    """Where an example runs.

    :ivar run: takes the words of a command, and returns its exit status and
        its output
    :ivar values: maps a word of the example to its replacement
    """

    run: Callable[[list[str]], tuple[int, str]]
    values: Mapping[str, str] = dataclasses.field(default_factory=dict)


def at_node(node, values=()):
    """Return the situation of an operator at a node of the simulated cloud."""

    def run(words):
        result = node.attempt(*words, format=None)
        return result.status, result.text + result.messages

    return Situation(run, dict(values))


def in_process(config_file, values=()):
    """Return a situation in which the command is a process of its own.

    This suits commands that use Glance's process-wide configuration, or a
    real server.
    """

    def run(words):
        result = schema_commands.run('glance-geo', config_file, *words)
        return result.returncode, result.stdout + result.stderr

    return Situation(run, dict(values))


class Host:
    """The operator's files, and the services that start on first use.

    :ivar root: takes the place of ``/``, ``~`` and the working directory
    :ivar fixture: returns a pytest fixture by name
    """

    def __init__(self, root, fixture):
        self.root, self.fixture = root, fixture

    def path(self, word):
        """Return the test's replacement for a path of an example."""
        path = self.root / word.lstrip('~/')
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    @functools.cached_property
    def cloud(self):
        """Five sites. rennes has uploaded debian-13 and ubuntu-26.04."""
        cloud = self.fixture('make_cloud')(
            *('paris', 'rennes', 'nantes', 'lyon', 'edge-1'),
            edge=['lyon', 'edge-1'],
        )
        _, rennes, *_ = cloud
        rennes.images.create(DATA, name='debian-13')
        rennes.images.create(b'ubuntu', name='ubuntu-26.04')
        cloud.sleep(10)
        cloud.sync()
        for name in ('ca', '~/glance-geo-ca'):
            self.path(name).symlink_to(cloud.authority)
        return cloud

    def node(self, site='paris'):
        return next(node for node in self.cloud if node.site == site)

    @property
    def debian(self):
        """The ID of the image debian-13."""
        images = self.node().images.list()
        return next(id for id in images if images[id].name == 'debian-13')

    @functools.cached_property
    def site(self):
        """A configured site whose services do not run."""
        ca.create_authority(self.path('~/glance-geo-ca'))
        return ConfiguredSite(self.path('site'), self.path('~/glance-geo-ca'))


def prepares(*beginnings):
    """Register a function that takes a ``Host`` and returns a ``Situation``.

    It applies to the examples that begin with one of the given texts. If
    several texts match, the longest applies.
    """

    def register(prepare):
        SITUATIONS.update(dict.fromkeys(beginnings, prepare))
        return prepare

    return register


def beginning_of(example):
    return max(filter(example.startswith, SITUATIONS), key=len)


@prepares('')
def running_cloud(host):
    return at_node(host.node())


# -- images -------------------------------------------------------------------
@prepares('image evict')
def cached_image(host):
    host.node().images.download(host.debian)
    host.cloud.sleep(30)
    return at_node(host.node())


@prepares('prefetch debian-13 --from-file')
def image_on_removable_disk(host):
    host.path('/media/usb/debian-13.qcow2').write_bytes(DATA)
    return at_node(host.node())


@prepares('prefetch list', 'prefetch cancel')
def requested_prefetch(host):
    host.node().run('prefetch', 'ubuntu-26.04')
    return at_node(host.node())


@prepares('transfer pause')
def site_other_than_paris(host):
    return at_node(host.node('rennes'))


@prepares('transfer resume')
def paused_transfers(host):
    host.node('rennes').run('transfer', 'pause')
    host.node('rennes').run('transfer', 'pause', '--site', 'paris')
    return at_node(host.node('rennes'))


@prepares('conflicts')
def conflicting_updates(host):
    host.cloud.isolate(host.node())
    for min_ram, site in enumerate(('paris', 'rennes'), 1):
        glance = host.node(site).api
        glance.program.run(
            glance.db.image_update, ADMIN, host.debian, {'min_ram': min_ram}
        )
    host.cloud.heal()
    host.cloud.sync()
    return at_node(host.node())


@prepares('trash')
def deleted_image(host):
    host.node().images.delete(host.debian)
    host.cloud.sync()
    return at_node(host.node())


@prepares('quarantine')
def quarantined_record(host):
    paris = host.node()
    elsewhere = api.load('memory://', site='brest')
    values = {'name': 'lost', 'owner': 'demo', 'status': 'queued'}
    image = elsewhere.image_create(ADMIN, values)['id']
    record = elsewhere.records.get('image', image)
    paris.records.quarantine.add(
        'removed', record.key, 'a test', codec.encode(record)
    )
    (entry,) = paris.run('quarantine', 'list')
    return at_node(paris, {'$ID': entry['id']})


# -- sites, nodes and keys ----------------------------------------------------
@prepares('site admit')
def retired_site(host):
    host.node().run('site', 'retire', 'lyon')
    return at_node(host.node())


@prepares('site bootstrap')
def stopped_site(host):
    host.node('lyon').stop()
    address = f'nantes@{host.node("nantes").address}'
    return at_node(host.node('lyon'), {'nantes@192.0.2.3:9494': address})


@prepares('site revert')
def image_deleted_by_lyon(host):
    host.node('lyon').images.delete(host.debian)
    host.cloud.sync()
    return at_node(host.node(), {'2026-12-17T08:30': '2000-01-01T08:30'})


@prepares('node')
def stopped_node(host):
    cloud = host.fixture('make_cloud')('paris/a', 'paris/b')
    first, second = cloud
    cloud.sleep(30)
    second.stop()
    cloud.sleep(60)
    return at_node(first)


@prepares('keys revoke')
def renewed_keys(host):
    host.node('lyon').renew_keys()
    host.node('lyon').restart()
    return at_node(host.node())


@prepares('ca init --dir ~/glance-geo-ca')
def no_authority(host):
    return in_process(os.devnull)


@prepares('ca init --dir ~/new-ca')
def existing_authority(host):
    host.path('/etc/glance-geo').symlink_to(host.node().keys)
    return at_node(host.node())


@prepares('ca finish')
def replaced_authority(host):
    new = host.path('~/new-ca')
    ca.create_authority(new, replaces=host.cloud.authority)
    for issued in ca.list_issued(new):
        ca.renew_node(new, host.path(issued.label), issued)
    return at_node(host.node())


# -- backups and stores -------------------------------------------------------
@prepares('backup list', 'backup restore /mnt/backup/paris --')
def backup(host):
    paris = host.node()
    image = paris.images.create(b'data')
    paris.run('backup', 'create', host.path('/mnt/backup/paris'))
    return at_node(paris, {'ID': image})


@prepares('backup restore /mnt/backup/paris')
def backup_and_new_disk(host):
    situation = backup(host)
    host.node().lose_disk()
    return situation


@prepares('backup restore unseen.geo')
def bootstrap_with_unreplicated_image(host):
    lyon = host.node('lyon')
    lyon.stop()
    lyon.images.create()
    lyon.run('site', 'bootstrap', '--from', 'paris')
    lyon.restart()
    return at_node(lyon)


@prepares('store rebuild-index', 'store accept')
def stopped_services(host):
    host.node().images.create(b'data')
    host.node().stop()
    return at_node(host.node())


# -- configuration and databases ----------------------------------------------
@prepares('config check', '--config-file')
def configured_site(host):
    shutil.copy(host.site.conf, host.path('/etc/glance/glance-api.conf.new'))
    return in_process(host.site.conf)


@prepares('backend verify')
def data_directory(host):
    (host.site.directory / 'data').mkdir()
    # The test must not depend on the speed of this machine.
    return in_process(host.site.conf, {'50': '50000'})


@prepares('backend verify --url')
def riak_cluster(host):
    url = metadata_backends.url('riak', host.root)
    return in_process(
        host.site.conf, {'riak://10.0.1.1,10.0.2.1,10.0.3.1': url}
    )


@prepares('metadefs load')
def metadata_definitions(host):
    directory = host.path('/etc/glance-geo/metadefs')
    directory.mkdir()
    (directory / 'one.json').write_text(json.dumps({'namespace': 'One'}))
    host.site.set('DEFAULT', metadata_source_path=directory)
    return in_process(host.site.conf)


@prepares('metadata migrate', 'store adopt')
def stock_glance(host):
    host.site.set('DEFAULT', enabled_backends='geo:geo,file:file')
    directory, url = host.path('images'), host.fixture('sql')
    host.site.set('file', filesystem_store_datadir=directory)
    directory.mkdir()
    engine = sa.create_engine(url.removeprefix('sql+'))
    with engine.begin() as database:
        for image in database.scalars(sa.text('SELECT id FROM images')):
            (directory / image).write_bytes(DATA)
        database.exec_driver_sql(
            'UPDATE images SET size = ?, checksum = ?',
            (len(DATA), hashlib.md5(DATA).hexdigest()),
        )
        database.exec_driver_sql(
            'UPDATE image_locations SET value = ? || image_id',
            (f'file://{directory}/',),
        )
    engine.dispose()
    return in_process(host.site.conf, {GLANCE_DATABASE: url})


@prepares(
    'store adopt --from file --dry-run', 'store adopt --from file --delete-old'
)
def adopted_glance(host):
    situation = stock_glance(host)
    adopt = 'store', 'adopt', '--from', 'file', '--database'
    assert situation.run([*adopt, situation.values[GLANCE_DATABASE]])[0] == 0
    return situation


@prepares('db sync')
def empty_database(host):
    url = cockroach.durable_server().database()
    return in_process(schema_commands.configuration(host.path('site'), url))


@prepares('db')
def database_with_schema(host):
    situation = empty_database(host)
    assert situation.run(['db', 'sync'])[0] == 0
    return situation


@prepares('ipfs init')
def installed_kubo(host):
    kubo.skip_if_unavailable()
    directory = Path(ipfs.binary()).parent
    host.fixture('monkeypatch').setenv('PATH', str(directory), os.pathsep)
    return in_process(os.devnull)


@prepares('ipfs')
def running_kubo(host):
    kubo.skip_if_unavailable()
    node = kubo.Kubo(host.path('kubo')).start()
    host.fixture('request').addfinalizer(node.kill)
    host.site.set('DEFAULT', enabled_backends='geo:geo,ipfs:ipfs')
    host.site.set(
        'ipfs',
        ipfs_api=f'{node.site["ipfs_api"]}/http',
        ipfs_auth_file=node.directory / 'etc/keys/ipfs.auth',
    )
    return in_process(host.site.conf)


@pytest.mark.parametrize('example', EXAMPLES)
def test_an_example_succeeds(example, request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    host = Host(tmp_path, request.getfixturevalue)
    situation = SITUATIONS[beginning_of(example)](host)
    status, output = situation.run(
        [
            str(host.path(word))
            if word.startswith(('/', '~'))
            else situation.values.get(word, word)
            for word in shlex.split(example)
        ]
    )
    if example in NEED_COCKROACHDB:
        assert NEED_COCKROACHDB[example] in output
    else:
        assert status == 0, output


def test_every_situation_and_exception_belongs_to_an_example():
    assert {*map(beginning_of, EXAMPLES)} == SITUATIONS.keys()
    assert NEED_COCKROACHDB.keys() <= {*EXAMPLES}
