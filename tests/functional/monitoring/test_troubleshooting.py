# SPDX-License-Identifier: Apache-2.0
"""The procedures of the troubleshooting page work as they are written.

Each function with ``@provokes`` causes the fault of one entry. An entry that
has no such function must contain the paragraph ``|untested|``. paris is a core
site, and rennes is an edge site.
"""

import contextlib
import shutil
import types

import pytest

from glance_geo.store.chunks import packs
from glance_geo.store.chunks.directory import RESERVE, StoreDirectory
from tests.model.disks import unmounted
from tests.support.agents import membership
from tests.support.cloud.replicas import MB, create_and_read, damage_manifest
from tests.support.image_data import disks
from tests.support.image_data.packs import flip
from tests.support.manual import documents
from tests.support.manual.troubleshooting import (
    PAGE,
    UNTESTED,
    Entry,
    Fault,
    Terminal,
    attempt,
)
from tests.support.records.damage import damage
from tests.support.servers import servers

disk = disks.disk  # a fixture

DAY = 86_400
CASES = []
# A real Redis would block the simulation.
WITH_REDIS = pytest.mark.real_time, pytest.mark.long


def provokes(title, *variants, marks=()):
    """Register a function that returns a ``Fault``, once for each variant."""

    def register(function):
        for extra in [(variant,) for variant in variants] or [()]:
            name = '-'.join([function.__name__, *extra])
            CASES.append(
                pytest.param(title, function, extra, id=name, marks=marks)
            )
        return function

    return register


def test_every_entry_is_either_tested_or_marked():
    entries = documents.sections(PAGE)
    assert len(entries) > 25
    unmarked = {title for title in entries if UNTESTED not in entries[title]}
    assert unmarked == {case.values[0] for case in CASES}, (
        f'give each entry of {PAGE.name} either a function with @provokes or '
        f'the paragraph {UNTESTED}'
    )


def output_of(node, line):
    """Return a probe that runs a ``glance-geo`` command."""

    def probe():
        result = node.attempt(*line.split(), format=None)
        return result.text + result.messages

    return probe


def start(node):
    """Return a probe that starts a node's agent, unless it is running."""
    return lambda: node.is_running or node.start()


# -- missing images and failed downloads ----------------------------------
@provokes('Why is an image not at a site?', 'none', 'paused')
def image_not_at_site(at, state):
    if state == 'paused':
        at.rennes.run('transfer', 'pause')
        values, fix = {'geo_policy': 'everywhere'}, 'transfer resume'
    else:
        values, fix = {}, 'prefetch IMAGE'
    image = create_and_read(at.cloud, at.paris, b'data', **values)

    def state_at_rennes():
        rows = at.rennes.run('image', 'show', image)
        states = {row['site']: row['state'] for row in rows}
        return states.get('rennes', 'none')

    return Fault(
        at.rennes,
        state_at_rennes,
        {'IMAGE': image},
        symptom=state,
        mentioned=[f'glance-geo {fix}'],
    )


@provokes('A download fails with HTTP 503')
def source_is_unreachable(at):
    image = create_and_read(at.cloud, at.paris, b'data')
    at.cloud.isolate(at.paris)
    return Fault(
        at.rennes,
        lambda: at.rennes.images.download(image),
        {'IMAGE': image},
        after=lambda _: at.cloud.heal(),
    )


@provokes('A download fails with HTTP 403 or a checksum mismatch')
def placement_excludes_the_site(at):
    image = create_and_read(
        at.cloud, at.paris, b'data', geo_policy='sites', geo_sites='paris'
    )
    return Fault(
        at.rennes, lambda: at.rennes.images.download(image), {'IMAGE': image}
    )


@provokes('An image is missing from image lists')
def search_index_is_damaged(at):
    image = create_and_read(at.cloud, at.paris, b'data')
    at.paris.records.backend._query(
        'DELETE FROM terms WHERE key = ?', (f'image/{image}',)
    )
    assert at.paris.images.show(image)
    return Fault(
        at.paris,
        lambda: 'listed' if image in at.paris.images.list() else 'omits',
        symptom='omits',
    )


@provokes('An image is stuck in the status saving')
def upload_was_killed(at):
    images, api = at.paris.images, at.paris.api
    image = images.create()
    api.program.run(
        api.db.image_update, images.context, image, {'status': 'saving'}
    )
    return Fault(
        at.paris,
        lambda: ' '.join(each.status for each in images.list().values()),
        {'IMAGE': image},
        symptom='saving',
        after=lambda _: images.create(b'data'),
    )


# -- agents and connections -----------------------------------------------
@provokes('The agent is down')
def agent_is_down(at):
    at.rennes.kill()
    return Fault(at.rennes, output_of(at.rennes, 'status'))


@provokes('A site is unreachable')
def link_is_down(at):
    at.cloud.isolate(at.paris)
    at.cloud.wait_for(lambda: not membership.reachable(at.rennes))
    return Fault(
        at.rennes, output_of(at.rennes, 'check'), before=at.cloud.heal
    )


@provokes('A certificate has expired')
def certificate_has_expired(at):
    at.rennes.renew_keys(days=1)
    at.rennes.restart()
    at.cloud.skip(3 * DAY)
    renewed = at.rennes.directory / 'renewed' / 'rennes'
    return Fault(
        at.rennes,
        output_of(at.rennes, 'check'),
        {'SITE': 'rennes'},
        symptom='has expired',  # The simulation has no TLS errors.
        after=lambda _: shutil.copytree(
            renewed, at.rennes.keys, dirs_exist_ok=True
        ),
    )


@provokes('Other sites reject a site with HTTP 403')
def site_is_not_admitted(at):
    lyon = at.cloud.add('lyon', at.rennes.role)
    lyon.start()
    return Fault(
        lyon,
        output_of(lyon, 'site list'),
        before=lambda: at.paris.configure(peers=at.cloud.peers_option()),
        fix_at=at.paris,
    )


# -- full disks and limits ------------------------------------------------
@provokes('The node cannot write')
def disk_is_unmounted(at):
    mount = contextlib.ExitStack()
    mount.enter_context(unmounted(at.paris.data / 'chunks'))
    return Fault(
        at.paris,
        output_of(at.paris, 'check'),
        before=mount.close,
        after=lambda _: at.paris.restart(),
    )


@provokes('The chunk disk is missing or was replaced')
def chunk_disk_is_replaced(at):
    create_and_read(at.cloud, at.paris, b'data', geo_policy='everywhere')
    at.rennes.stop()
    shutil.rmtree(at.rennes.data / 'chunks')
    return Fault(at.rennes, start(at.rennes))


@provokes('A site with a new database rejects images')
def only_disk_is_replaced(at):
    at.rennes.lose_disk()
    at.rennes.start()
    at.cloud.sleep(5)
    return Fault(at.rennes, output_of(at.rennes, 'check'))


@provokes('Uploads fail with HTTP 413: the chunk store is full')
def chunk_store_is_full(at):
    at.paris.restart(geo_store_size_limit=5)
    image = at.paris.images.create(at.rng.randbytes(3 * MB))
    data = at.rng.randbytes(3 * MB)
    return Fault(
        at.paris,
        lambda: at.paris.images.create(data),
        before=lambda: at.paris.images.delete(image),
    )


@provokes('A required replica does not fit')
def replica_does_not_fit(at):
    at.rennes.restart(geo_store_size_limit=2)
    image = at.paris.images.create(
        at.rng.randbytes(3 * MB), geo_policy='everywhere'
    )
    return Fault(
        at.rennes,
        output_of(at.rennes, 'check'),
        {'IMAGE': image},
        after=lambda _: at.rennes.restart(geo_store_size_limit=20),
    )


@provokes('A full store puts the trash at risk')
def trash_is_at_risk(at):
    at.paris.restart(geo_store_size_limit=2)
    image = at.paris.images.create(at.rng.randbytes(2 * MB))
    at.paris.images.delete(image)
    return Fault(
        at.paris,
        output_of(at.paris, 'check'),
        before=lambda: at.paris.run('trash', 'purge', image),
    )


@provokes('The metadata disk is full')
def metadata_disk_is_full(at):
    directory = at.request.getfixturevalue('disk')('metadata', 100)
    at.paris.stop()
    for path in at.paris.data.glob('metadata.db*'):
        shutil.move(path, directory)
    at.paris.start(metadata_backend=f'sqlite:///{directory}/metadata.db')
    at.cloud.sync()
    filler = disks.fill(directory, 10 * MB)
    return Fault(
        at.paris,
        output_of(at.paris, 'check'),
        {'/var/lib/glance-geo': directory},
        before=filler.unlink,
    )


@provokes('A metadata change fails with HTTP 413')
def value_is_too_large(at):
    return Fault(
        at.paris,
        lambda: at.paris.images.create(notes='x' * 70_000),
        before=lambda: at.paris.restart(metadata_value_limit=100),
    )


# -- damaged image data ---------------------------------------------------
def overwrite(path, offset):
    """Destroy several chunks and their headers, as a bad disk would."""
    with path.open('r+b') as file:
        file.seek(offset)
        file.write(bytes(200_000))


@provokes(
    'Chunks or pack files are corrupt or missing',
    *('bit', 'start', 'middle', 'truncated', 'deleted', 'manifest'),
)
def pack_is_damaged(at, how):
    """Less than a quarter is damaged, so compaction leaves the pack alone."""
    image = create_and_read(
        at.cloud, at.paris, at.rng.randbytes(2 * MB), at.rennes
    )
    at.cloud.isolate(at.paris)
    (path,) = at.paris.store.pack_files()
    {
        'bit': lambda: flip(path, list(packs.entries(path))[5].offset),
        'start': lambda: overwrite(path, 0),
        'middle': lambda: overwrite(path, MB),
        'truncated': lambda: path.write_bytes(path.read_bytes()[:MB]),
        'deleted': path.unlink,
        'manifest': lambda: damage_manifest(at.paris, image),
    }[how]()
    assert at.paris.attempt('store', 'check', '--read-data').status == 2
    at.paris.attempt('store', 'gc')
    return Fault(at.paris, output_of(at.paris, 'check'), before=at.cloud.heal)


@provokes('The chunk index is lost or damaged', 'deleted', 'old', 'garbage')
def chunk_index_is_damaged(at, how):
    index = at.paris.data / 'chunks' / 'index.db'
    at.paris.stop()
    old = index.read_bytes()
    at.paris.start()
    data = at.rng.randbytes(MB)
    image = at.paris.images.create(data)
    at.paris.stop()
    for path in index.parent.glob('index.db*'):
        path.unlink()
    if how != 'deleted':
        index.write_bytes(old if how == 'old' else at.rng.randbytes(8192))
    return Fault(
        at.paris,
        output_of(at.paris, 'store check'),
        after=lambda _: at.paris.images.download(image),
    )


# -- metadata errors ------------------------------------------------------
def site_with_redis(at):
    """Return a new site whose metadata is in a real Redis, and the server."""
    server = servers.RedisServer(
        *servers.RedisServer.DURABLE, config_file=True
    )
    at.request.addfinalizer(server.stop)
    lyon = at.cloud.add('lyon', metadata_backend=server.url, peers='')
    lyon.start()
    lyon.images.create()
    return lyon, server


@provokes(
    'Requests fail with HTTP 503: metadata is unavailable', marks=WITH_REDIS
)
def backend_is_down(at):
    lyon, server = site_with_redis(at)
    server.kill()
    return Fault(lyon, lambda: lyon.images.list(), before=server.start)


@provokes('Writes fail with HTTP 503: Redis is not durable', marks=WITH_REDIS)
def redis_is_not_durable(at):
    lyon, server = site_with_redis(at)
    server.client().config_set('appendfsync', 'no')
    return Fault(
        lyon,
        lambda: lyon.images.create(),
        {'redis-cli': f'redis-cli -e -p {server.port}'},
    )


@provokes('Writes fail with HTTP 503 after a restore')
def metadata_was_rolled_back(at):
    file = at.paris.data / 'metadata.db'
    at.paris.stop()
    snapshot = file.read_bytes()
    at.paris.start()
    at.paris.images.create()
    at.cloud.sync()
    at.paris.stop()
    file.write_bytes(snapshot)
    at.cloud.isolate(at.paris)
    at.paris.start()
    return Fault(at.paris, lambda: at.paris.images.create())


@provokes('Writes fail with HTTP 409 at a retired site')
def site_is_retired(at):
    at.paris.run('site', 'retire', 'rennes')
    at.cloud.wait_for(lambda: at.rennes.status().retired)

    def readmit():
        membership.readmit(at.cloud, at.rennes, at.paris)
        assert membership.bootstrap(at.rennes, at.paris).status == 0
        at.rennes.start()

    return Fault(at.rennes, lambda: at.rennes.images.create(), before=readmit)


def damaged_record(at):
    """Corrupt an image's record at paris, and return a probe that reads it."""
    image = create_and_read(at.cloud, at.paris, b'data')
    damage(at.paris.records, f'image/{image}', 'one bit')
    return lambda: at.paris.images.show(image)


@provokes('Requests for one image fail with HTTP 503')
def record_is_corrupt(at):
    probe = damaged_record(at)
    at.cloud.isolate(at.paris)
    return Fault(at.paris, probe, before=at.cloud.heal)


@provokes('An audit reports records that still differ')
def peer_lacks_a_record(at):
    key = f'image/{at.paris.images.create()}'
    at.cloud.sync()
    at.rennes.stop()
    backend = at.rennes.records.backend
    backend.delete(key, backend.get(key).token)
    at.rennes.start()
    return Fault(
        at.paris,
        output_of(at.paris, 'audit'),
        symptom='records that still differ',
        mentioned=['glance-geo audit'],
        fix_at=at.rennes,
    )


@provokes('The SQLite database is missing or damaged', 'deleted', 'garbage')
def database_is_damaged(at, how):
    image = create_and_read(at.cloud, at.rennes, b'data')
    at.rennes.stop()
    file = at.rennes.data / 'metadata.db'
    file.unlink()
    if how == 'garbage':
        file.write_bytes(at.rng.randbytes(8192))
    return Fault(
        at.rennes,
        start(at.rennes),
        {'SITE': 'paris'},
        after=lambda _: at.rennes.images.download(image),
    )


@provokes('Quarantined records')
def record_is_quarantined(at):
    damaged_record(at)
    at.paris.attempt('audit')
    (entry,) = at.paris.run('quarantine', 'list')
    return Fault(
        at.paris,
        output_of(at.paris, 'check'),
        {'ID': entry['id']},
        mentioned=[
            f'glance-geo quarantine {words}'
            for words in ('list', 'show ID', 'discard ID')
        ],
    )


@pytest.mark.parametrize('title, provoke, arguments', CASES)
def test_entry(make_cloud, request, rng, caplog, title, provoke, arguments):
    paris, rennes = cloud = make_cloud('paris', 'rennes', edge=['rennes'])
    at = types.SimpleNamespace(
        cloud=cloud, paris=paris, rennes=rennes, request=request, rng=rng
    )
    entry, fault = Entry(title), provoke(at, *arguments)
    terminal = Terminal(cloud, fault.values)
    is_in_log = 'log' in entry.text.partition('**Cause:**')[0].split()

    def eventually(find_problem):
        with contextlib.suppress(AssertionError):
            cloud.wait_for(lambda: not find_problem())
            return
        pytest.fail(find_problem()[:2000])

    def missing_symptom():
        _, output = attempt(fault.probe)
        if not entry.shows_symptom(fault, output + caplog.text * is_in_log):
            return f'this is not the documented symptom: {output}'
        return None

    eventually(missing_symptom)
    assert entry.remaining_problem(fault, terminal), 'Verify cannot fail'
    entry.fix(fault, terminal)
    eventually(lambda: entry.remaining_problem(fault, terminal))


# -- the repair of packs, beyond what the page describes --------------------
def repair(node):
    return node.attempt('store', 'check', '--read-data', '--repair')


@pytest.mark.parametrize('size', [MB // 2, 2 * MB], ids=['open', 'closed'])
def test_p2_a_repair_rewrites_a_damaged_pack(make_cloud, rng, size):
    """glance-api keeps a small pack open, so that file must stay."""
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    data = rng.randbytes(size)
    image = create_and_read(cloud, paris, data, rennes)
    (path,) = paris.store.pack_files()
    overwrite(path, 100_000)
    assert {row['state'] for row in repair(paris).output} == {'repaired'}
    assert paris.run('store', 'check', '--read-data') == []
    assert paris.run('store', 'show')['damaged_chunks'] == 0
    assert path.exists() == (size < MB)
    rennes.stop()
    assert paris.images.download(image) == data


def test_p2_a_repair_reports_a_pack_that_it_cannot_rewrite(
    make_cloud, rng, monkeypatch
):
    (paris,) = make_cloud('paris')
    paris.images.create(rng.randbytes(2 * MB))
    (path,) = paris.store.pack_files()
    flip(path, list(packs.entries(path))[5].offset - 1)
    with monkeypatch.context() as patch:
        patch.setattr(StoreDirectory, 'free_bytes', lambda _: -RESERVE)
        result = repair(paris)
    assert result.status == 2 and 'free disk space' in result.text
    assert repair(paris).status == 0 and not path.exists()


def test_p2_a_repair_keeps_a_pack_whose_chunks_it_cannot_replace(
    make_cloud, rng
):
    """The disk may recover, and no other site has the image."""
    (paris,) = make_cloud('paris')
    data = rng.randbytes(2 * MB)
    image = paris.images.create(data)
    (path,) = paris.store.pack_files()
    intact = path.read_bytes()
    overwrite(path, MB)
    assert repair(paris).status == 2 and path.exists()
    path.write_bytes(intact)
    assert repair(paris).status == 0
    assert paris.images.download(image) == data
