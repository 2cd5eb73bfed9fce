# SPDX-License-Identifier: Apache-2.0
"""Three real sites: stock glance-api processes, agents, real clients.

All of it with images in the geo store, and again with images in IPFS.
"""

import contextlib
import hashlib
import json
import os
import random
import signal
import uuid

import pytest

from tests.support.servers import kubo
from tests.support.sites.labs import (
    Client,
    Stores,
    ask_agent,
    collect,
    command,
    figures,
    geo_json,
    openstack,
    purge,
    serve,
    wait,
)

pytestmark = pytest.mark.real_servers

SITES = ('paris', 'rennes', 'nantes')


# ``test_ipfs_sites`` covers the IPFS-specific behaviour in every run.
@pytest.fixture(
    scope='module',
    params=['geo', pytest.param('swarm', marks=pytest.mark.long)],
)
def store(request):
    """The store that takes uploads."""
    if request.param == 'swarm':
        kubo.skip_if_unavailable()
    return request.param


@pytest.fixture(scope='module')
def lab(tmp_path_factory, store):
    names = ('geo', 'file') if store == 'geo' else ('swarm', 'geo', 'file')
    yield from serve(
        tmp_path_factory.mktemp('lab'),
        SITES,
        workers=2,
        stores=Stores(names),
        extra=['show_multiple_locations = true'],
    )


@pytest.fixture
def geo_only(store):
    if store != 'geo':
        pytest.skip('does not apply: the store is not the chunk store')


def stored_amount(lab, site, store):
    """Return a site's stored image data, in bytes (geo) or in files (ipfs)."""
    collect(lab, site)
    if store == 'geo':
        return figures(lab, site).stored_bytes
    return len(geo_json(lab, site, 'ipfs', 'show'))


def data_of(size, seed=7):
    return random.Random(seed).randbytes(size)


def wait_for_convergence(sites):
    wait(
        lambda: (
            len({json.dumps(c.listed(), sort_keys=True) for c in sites}) == 1
        ),
        what='the sites do not agree',
    )


def test_an_image_is_listed_and_read_everywhere(sites):
    paris, rennes, nantes = sites
    data = data_of(5_000_000)
    image = paris.create(data=data)
    for client in (rennes, nantes):
        client.wait_active(image)
        answer = client.read(image)
        assert answer.content == data
        assert answer.headers['content-md5'] == hashlib.md5(data).hexdigest()
    wait_for_convergence(sites)


def test_ranges_over_http(sites):
    paris, rennes, _ = sites
    data = data_of(8_000_000, 8)
    image = paris.create(data=data)
    rennes.wait_active(image)
    for start, end in ((0, 0), (7_000_000, 7_000_099), (12345, 4_000_000)):
        answer = rennes.read(image, Range=f'bytes={start}-{end}')
        assert answer.status_code == 206
        assert answer.content == data[start : end + 1]


def test_an_empty_image(sites):
    paris, rennes, _ = sites
    image = paris.create(data=b'')
    rennes.wait_active(image)
    assert rennes.read(image).content == b''


@contextlib.contextmanager
def limited(lab, site, rate):
    """Set ``transfer_rate`` at a site while the enclosed block runs."""
    path = lab.directory / site / 'etc' / 'glance-api.conf'
    original, agent = path.read_text(), lab.main_pid(site, 'agent')

    def limit():
        received = ask_agent(lab, site, '/status')['transfers']['received']
        return received['rate_limits'].get('', 0)

    def configure(text, expected):
        path.write_text(text)
        os.kill(agent, signal.SIGHUP)
        wait(lambda: limit() == expected)

    configure(f'{original}\n[glance_geo]\ntransfer_rate = {rate}\n', rate)
    try:
        yield
    finally:
        configure(original, 0)


def test_streaming_begins_before_the_image_has_arrived(lab, sites, geo_only):
    paris, rennes, _ = sites
    data = data_of(30_000_000, 9)
    image = paris.create(data=data)
    rennes.wait_active(image)
    before = figures(lab, 'rennes').stored_bytes
    with contextlib.ExitStack() as stack:
        # Without a limit, the read-ahead takes the whole image in a moment.
        with limited(lab, 'rennes', 1_000_000):
            answer = stack.enter_context(
                rennes.http.stream('GET', f'/v2/images/{image}/file')
            )
            pieces = answer.iter_bytes(65536)
            head = next(pieces)
            arrived = figures(lab, 'rennes').stored_bytes - before
        assert head + b''.join(pieces) == data
    assert arrived < 0.9 * len(data)


def test_the_openstack_client_does_everything_at_every_site(
    lab, sites, store, tmp_path
):
    path = tmp_path / 'x.img'
    path.write_bytes(data_of(1_000_000, 10))
    # Each run of the client takes seconds, so polling uses HTTP, and the ipfs
    # store is tested from only one site.
    for number, site in enumerate(SITES if store == 'geo' else SITES[:1]):
        other = SITES[(number + 1) % 3]
        creator, others = sites[number], sites[(number + 1) % 3]
        image = openstack(
            lab,
            site,
            'image',
            'create',
            '--file',
            str(path),
            '--disk-format',
            'raw',
            '--container-format',
            'bare',
            '--property',
            'os_distro=debian',
            '--tag',
            'one',
            '-f',
            'value',
            '-c',
            'id',
            f'made-{site}',
        ).split()[-1]
        others.wait_active(image)
        assert image in openstack(
            lab, other, 'image', 'list', '-f', 'value', '-c', 'ID'
        )
        openstack(
            lab,
            other,
            'image',
            'set',
            '--name',
            'renamed',
            '--tag',
            'two',
            '--min-disk',
            '2',
            '--property',
            'a=b',
            image,
        )
        wait(lambda user=creator, i=image: user.show(i)['name'] == 'renamed')
        # Glance writes the tags separately.
        wait(lambda user=creator, i=image: 'two' in user.show(i)['tags'])
        shown = json.loads(
            openstack(lab, site, 'image', 'show', image, '-f', 'json')
        )
        assert shown['name'] == 'renamed'
        assert sorted(shown['tags']) == ['one', 'two']
        assert shown['properties']['os_distro'] == 'debian'
        openstack(
            lab,
            site,
            'image',
            'unset',
            '--tag',
            'one',
            '--property',
            'a',
            image,
        )
        target = tmp_path / f'{site}.out'
        openstack(lab, other, 'image', 'save', '--file', str(target), image)
        assert target.read_bytes() == path.read_bytes()
        openstack(lab, other, 'image', 'delete', image)
        wait(lambda user=creator, i=image: user.show(i) is None)
        assert image not in openstack(
            lab, site, 'image', 'list', '-f', 'value', '-c', 'ID'
        )


def test_import_glance_direct_and_copy_image(sites, admin, store):
    paris, rennes, _ = sites
    data = data_of(2_000_000, 11)
    image = paris.staged(data)
    paris.import_into(image, [store])
    admin.import_into(image, ['file'], 'copy-image')
    rennes.wait_active(image)
    # A file store's location means nothing at another site.
    assert rennes.stores(image) == {store}
    assert rennes.read(image).content == data


def test_members_and_visibility_reach_every_site(lab, sites):
    paris = sites[0]
    image = paris.create(data=b'shared bytes', visibility='shared')
    bob = {site: Client(lab, site, 'bob:other:member') for site in SITES}
    wait(lambda: sites[1].show(image))
    assert bob['rennes'].show(image) is None
    project = uuid.uuid5(
        uuid.UUID('6a3b9f0e-57d8-4f5c-9d0e-1f3d5c7b9a11'), 'other'
    ).hex
    answer = paris.http.post(
        f'/v2/images/{image}/members', json={'member': project}
    )
    assert answer.status_code == 200, answer.text
    wait(lambda: bob['rennes'].show(image))
    answer = bob['rennes'].http.put(
        f'/v2/images/{image}/members/{project}', json={'status': 'accepted'}
    )
    assert answer.status_code == 200, answer.text
    wait(lambda: image in bob['nantes'].listed())
    assert bob['nantes'].read(image).content == b'shared bytes'
    assert (
        paris.http.delete(f'/v2/images/{image}/members/{project}').status_code
        == 204
    )
    # The site now has a replica, but that grants no access to the data.
    wait(lambda: bob['nantes'].read(image).status_code == 404)


def test_metadefs_reach_every_site(lab):
    clients = [Client(lab, site, 'root:demo:admin') for site in SITES]
    paris, rennes, nantes = clients
    assert (
        paris.http.post(
            '/v2/metadefs/namespaces',
            json={'namespace': 'Lab::Test', 'visibility': 'public'},
        ).status_code
        == 201
    )
    wait(
        lambda: (
            rennes.http.get('/v2/metadefs/namespaces/Lab::Test').status_code
            == 200
        )
    )
    assert (
        rennes.http.post(
            '/v2/metadefs/namespaces/Lab::Test/objects',
            json={
                'name': 'thing',
                'properties': {'p': {'type': 'string', 'title': 'P'}},
            },
        ).status_code
        == 201
    )
    assert (
        paris.http.post(
            '/v2/metadefs/namespaces/Lab::Test/tags/red'
        ).status_code
        == 201
    )
    wait(
        lambda: (
            nantes.http.get(
                '/v2/metadefs/namespaces/Lab::Test/objects/thing'
            ).status_code
            == 200
        )
    )
    wait(
        lambda: (
            nantes.http.get(
                '/v2/metadefs/namespaces/Lab::Test/tags/red'
            ).status_code
            == 200
        )
    )
    assert (
        nantes.http.delete('/v2/metadefs/namespaces/Lab::Test').status_code
        == 204
    )
    wait(
        lambda: (
            paris.http.get('/v2/metadefs/namespaces/Lab::Test').status_code
            == 404
        )
    )


def test_p3_p4_partitioned_sites_keep_working_and_converge(lab, sites):
    paris, rennes, nantes = sites
    image = paris.create(data=b'known to all')
    for client in sites:
        client.wait_active(image)
        assert client.read(image).content == b'known to all'
    lab.isolate('nantes')
    own = nantes.create('apart', data=b'made apart')
    nantes.set(image, name='by-nantes')
    nantes.http.put(f'/v2/images/{image}/tags/nantes')
    paris.set(image, name='by-paris')
    paris.http.put(f'/v2/images/{image}/tags/paris')
    gone = rennes.create('gone', data=b'x')
    assert rennes.delete(gone).status_code == 204
    assert nantes.read(own).content == b'made apart'
    assert nantes.read(image).content == b'known to all'
    assert own not in paris.listed() and gone not in nantes.listed()
    assert nantes.show(image)['name'] != rennes.show(image)['name']
    lab.heal()
    wait(lambda: rennes.show(own))
    wait_for_convergence(sites)
    assert set(rennes.show(image)['tags']) == {'nantes', 'paris'}
    rows = geo_json(lab, 'rennes', 'conflicts', 'list')
    assert {row['value'] for row in rows if row['id'] == image} == {
        'by-nantes',
        'by-paris',
    }
    rennes.set(image, name='settled')
    wait(
        lambda: (
            not [
                row
                for row in geo_json(lab, 'nantes', 'conflicts', 'list')
                if row['id'] == image
            ]
        )
    )


def test_p4_one_id_created_at_two_sites(lab, sites):
    paris, _, nantes = sites
    chosen = str(uuid.uuid4())
    lab.isolate('nantes')
    paris.create('first', id=chosen, data=b'bytes of paris')
    nantes.create('second', id=chosen, data=b'bytes of nantes')
    lab.heal()
    wait(lambda: nantes.show(chosen)['name'] == 'first')
    other = wait(
        lambda: [
            i
            for i, shown in paris.listed().items()
            if shown['name'] == 'second'
        ]
    )[0]
    wait_for_convergence(sites)
    assert paris.show(other)['visibility'] == 'private'
    assert nantes.read(chosen).content == b'bytes of paris'
    # The displaced image keeps its data, which other sites can read.
    collect(lab, 'nantes')
    assert nantes.read(other).content == b'bytes of nantes'
    assert paris.read(other).content == b'bytes of nantes'
    assert 'displaced' in command(
        lab, 'paris', 'glance-geo', 'conflicts', 'list'
    )


def test_local_data_is_not_replicated_and_the_error_names_the_site(sites):
    paris, rennes, _ = sites
    image = paris.create(data=data_of(100_000), geo_policy='local')
    rennes.wait_active(image)
    answer = rennes.read(image)
    assert answer.status_code == 403 and 'paris' in answer.text


def test_p9_as_many_sites_hold_an_image_as_it_asks_for(lab, sites):
    answer = sites[0].create(
        status=400, geo_policy='replicas', geo_replicas='two'
    )
    assert 'geo_replicas=two is invalid' in answer.text
    image = sites[0].create(
        data=data_of(600_000, 31), geo_policy='replicas', geo_replicas='2'
    )
    sites[2].wait_active(image)

    def places():
        return json.loads(
            command(
                lab,
                'nantes',
                *('glance-geo', 'image', 'show', image, '-f', 'json'),
            )
        )

    wait(lambda: [row['state'] for row in places()].count('complete') == 2, 60)
    chosen = {
        row['site'] for row in places() if row['placement'] == 'required'
    }
    assert len(chosen) == 2 and 'paris' in chosen
    assert all('geo_replicas=2: the far' in row['reason'] for row in places())


def test_image_show_lists_replicas_and_placement_reasons(lab, sites):
    image = sites[0].create(
        data=data_of(2_000_000, 12),
        name='a shown one',
        geo_policy='sites',
        geo_sites='rennes',
    )
    sites[2].wait_active(image)
    rows = wait(
        lambda: (
            lambda found: (
                found
                if found['paris']['state']
                == found['rennes']['state']
                == 'complete'
                else None
            )
        )(
            {
                row['site']: row
                for row in geo_json(
                    lab, 'nantes', 'image', 'show', 'a shown one'
                )
            }
        )
    )
    assert rows['nantes']['state'] == 'none'
    assert rows['nantes']['placement'] == 'excluded'
    assert 'rennes' in rows['rennes']['reason']


def test_deleting_frees_the_image_data_at_every_site(lab, sites, store):
    paris, rennes, _ = sites
    image = paris.create(
        data=data_of(3_000_000, 16), geo_policy='sites', geo_sites='rennes'
    )
    rennes.wait_active(image)

    def held(site):
        return {
            row['site']: row['state']
            for row in geo_json(lab, site, 'image', 'show', image)
        }

    wait(lambda: held('paris').get('rennes') == 'complete')
    before = {
        site: stored_amount(lab, site, store) for site in ('paris', 'rennes')
    }
    assert rennes.delete(image).status_code == 204
    purge(lab, 'paris', image)
    for site in ('paris', 'rennes'):
        wait(
            lambda s=site: (
                before[s] - stored_amount(lab, s, store)
                >= (2_900_000 if store == 'geo' else 1)
            )
        )
    if store == 'swarm':
        freed = geo_json(lab, 'rennes', 'ipfs', 'gc')
        assert freed[0]['freed_bytes'] > 2_900_000


def test_p5_a_patched_image_transfers_little_data(lab, sites, geo_only):
    paris, rennes, _ = sites
    data = bytearray(data_of(20_000_000, 17))
    first = paris.create(data=bytes(data))
    rennes.wait_active(first)
    rennes.read(first)
    data[10_000_000:10_000_100] = b'!' * 100
    data[3_000_000:3_000_000] = b'inserted'
    second = paris.create(data=bytes(data))
    rennes.wait_active(second)
    before = lab.bytes()['paris-rennes']
    assert rennes.read(second).content == bytes(data)
    assert lab.bytes()['paris-rennes'] - before < 1_500_000
