# SPDX-License-Identifier: Apache-2.0
"""Two real sites with an ipfs store and real IPFS nodes. ``test_sites`` covers
the behaviour common to all stores.
"""

import json
import re
import threading

import httpx
import pytest

from glance_geo.core.images import location
from glance_geo.store.ipfs.node import IPFSNode
from tests.support.image_data.ipfs_files import data_of
from tests.support.image_data.unixfs_nodes import add_directory
from tests.support.servers import kubo
from tests.support.sites.ipfs_images import of, replica_states
from tests.support.sites.labs import (
    Stores,
    command,
    geo_json,
    openstack,
    purge,
    serve,
    wait,
)

pytestmark = pytest.mark.real_servers

SWARM = {'x-image-meta-store': 'swarm'}


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    kubo.skip_if_unavailable()
    yield from serve(
        tmp_path_factory.mktemp('ipfs'),
        ('paris', 'rennes'),
        stores=Stores(('geo', 'swarm'), ipfs_timeout=10.0),
        extra=['show_multiple_locations = true'],
    )


def node(lab, site, timeout=5.0):
    secret = lab.directory / site / 'etc' / 'keys' / 'ipfs.auth'
    return IPFSNode(
        f'{lab.sites[site]["ipfs_api"]}/http',
        secret.read_text().strip(),
        timeout=timeout,
    )


def create(client, data, **values):
    image = client.create(**values)
    answer = client.upload(image, data, **SWARM)
    assert answer.status_code == 204, answer.text
    return image


def test_the_openstack_client_with_an_image_in_ipfs(
    lab, paris, rennes, tmp_path
):
    data = data_of(3_000_000, 1)
    image = paris.create(data=data)
    openstack(
        lab,
        'paris',
        'image',
        'import',
        image,
        '--method=copy-image',
        '--store=swarm',
    )
    wait(lambda: rennes.stores(image) == {'geo', 'swarm'}, 120)
    assert of(lab, 'paris', image)
    target = tmp_path / 'out'
    openstack(lab, 'rennes', 'image', 'save', '--file', str(target), image)
    assert target.read_bytes() == data


def read_or_none(client, image):
    """Return an image's data, or None if the read failed or was
    interrupted.
    """
    try:
        answer = client.read(image)
    except httpx.RemoteProtocolError:
        return None
    return answer.content if answer.status_code == 200 else None


def test_p2_the_source_node_is_killed_during_a_transfer(
    lab, paris, rennes, healed
):
    data = data_of(120_000_000, 2)
    image = create(paris, data)
    rennes.wait_active(image)
    received = []

    def read():
        try:
            with rennes.http.stream(
                'GET', f'/v2/images/{image}/file', timeout=60
            ) as answer:
                assert answer.status_code == 200
                for piece in answer.iter_bytes():
                    received.append(piece)
            received.append(None)  # the end, as the client sees it
        except httpx.HTTPError:
            pass

    start = lab.bytes()['paris-rennes']
    reader = threading.Thread(target=read)
    reader.start()
    wait(lambda: sum(map(len, filter(None, received))) > 2_000_000)
    lab.kill('paris', 'ipfs')
    reader.join()
    if received[-1] is None:  # the transfer had completed
        assert b''.join(received[:-1]) == data
    else:
        assert b''.join(received) == data[: sum(map(len, received))]
    lab.start('paris', 'ipfs')
    # Reads may also be interrupted until the nodes have reconnected.
    assert wait(lambda: read_or_none(rennes, image), 120) == data
    transferred = lab.bytes()['paris-rennes'] - start
    assert transferred < len(data) * 1.3  # received data was not sent again


@pytest.mark.long
def test_a_node_that_is_down_is_one_clear_error(lab, paris, rennes, healed):
    data = data_of(2_000_000, 3)
    image = create(paris, data)
    other = paris.create()
    lab.kill('paris', 'ipfs')
    for answer in (paris.read(image), paris.upload(other, b'x', **SWARM)):
        assert answer.status_code == 503, answer.text
        assert 'is not responding' in answer.text, answer.text
        assert '/tcp/' not in answer.text
    # A pooled connection may be interrupted first.
    assert re.search(
        '/tcp/.*(is unreachable|was interrupted): .',
        (lab.directory / 'paris' / 'log' / 'glance-api.log').read_text(),
    )
    state = wait(lambda: geo_json(lab, 'paris', 'status')['ipfs'])
    wait(
        lambda: (
            not geo_json(lab, 'paris', 'status')['ipfs']['nodes']['swarm'][
                'reachable'
            ]
        )
    )
    assert state['traffic'] == 'unmetered'
    assert paris.show(other)['status'] == 'queued'
    failed = command(lab, 'paris', 'glance-geo', 'ipfs', 'show', check=False)
    assert failed.returncode == 1 and len(failed.stderr.splitlines()) == 1
    # A geo image is served meanwhile (P3), and one can be deleted.
    geo_image = paris.create(data=b'in the chunk store')
    assert paris.read(geo_image).content == b'in the chunk store'
    assert paris.delete(image).status_code == 204
    command(lab, 'paris', 'glance-geo', 'trash', 'purge', image)
    lab.start('paris', 'ipfs')
    wait(
        lambda: (
            command(lab, 'paris', 'glance-geo', 'ipfs', 'gc'),
            not of(lab, 'paris', image),
        )[1]
    )


def test_p3_pinned_images_are_read_with_the_link_down(
    lab, paris, rennes, healed
):
    data = data_of(5_000_000, 4)
    pinned = create(paris, data, geo_policy='everywhere')
    remote = create(paris, data_of(1_000_000, 5))
    for image in (pinned, remote):
        rennes.wait_active(image)
    wait(
        lambda: (
            replica_states(lab, 'rennes', pinned).get('rennes') == 'complete'
        )
    )
    lab.isolate('paris')
    assert rennes.read(pinned).content == data
    answer = rennes.read(remote)
    assert answer.status_code == 503 and remote in answer.text
    lab.heal()
    assert wait(lambda: rennes.read(remote).status_code == 200, 60)


@pytest.mark.long
def test_pins_follow_placement_and_appear_in_replica_reports(
    lab, paris, rennes
):
    image = create(paris, data_of(4_000_000, 6))
    rennes.wait_active(image)
    wait(
        lambda: replica_states(lab, 'rennes', image).get('paris') == 'complete'
    )
    assert replica_states(lab, 'rennes', image)['rennes'] == 'none'
    paris.set(image, geo_policy='sites', geo_sites='rennes')
    wait(lambda: replica_states(lab, 'paris', image)['rennes'] == 'complete')
    assert [row['reason'] for row in of(lab, 'rennes', image)] == ['replica']
    paris.set(image, geo_policy='local')
    wait(lambda: replica_states(lab, 'paris', image)['rennes'] == 'none')
    assert not of(lab, 'rennes', image)
    answer = rennes.read(image)
    assert answer.status_code == 403 and 'paris' in answer.text
    assert paris.read(image).status_code == 200
    assert rennes.delete(image).status_code == 204
    wait(lambda: paris.show(image) is None)
    command(lab, 'paris', 'glance-geo', 'ipfs', 'gc')
    assert of(lab, 'paris', image)
    purge(lab, 'paris', image)
    wait(lambda: not of(lab, 'paris', image))


def test_p8_two_images_of_one_cid(lab, paris):
    data = data_of(3_000_000, 7)
    first, second = create(paris, data), create(paris, data)
    rows = of(lab, 'paris', first) + of(lab, 'paris', second)
    assert len(rows) == 2 and len({row['cid'] for row in rows}) == 1
    assert paris.delete(first).status_code == 204
    purge(lab, 'paris', first)
    wait(lambda: not of(lab, 'paris', first))
    command(lab, 'paris', 'glance-geo', 'ipfs', 'gc')
    assert paris.read(second).content == data
    assert all(row['pinned'] for row in of(lab, 'paris', second))
    assert paris.delete(second).status_code == 204
    purge(lab, 'paris', second)
    wait(lambda: not of(lab, 'paris', second))
    freed = geo_json(lab, 'paris', 'ipfs', 'gc')
    assert freed[0]['freed_bytes'] > 2_900_000


@pytest.mark.long
def test_p4_ipfs_data_is_restored_after_a_delete_update_conflict(
    lab, paris, rennes, healed
):
    data = data_of(2_000_000, 17)
    image = create(paris, data, geo_policy='everywhere')
    rennes.wait_active(image)
    wait(
        lambda: (
            replica_states(lab, 'rennes', image).get('rennes') == 'complete'
        )
    )
    lab.isolate('paris')
    assert paris.delete(image).status_code == 204
    rennes.set(image, name='changed meanwhile')
    lab.heal()
    wait(lambda: rennes.show(image) is None)
    wait(
        lambda: image in command(lab, 'rennes', 'glance-geo', 'trash', 'list')
    )
    command(lab, 'rennes', 'glance-geo', 'ipfs', 'gc')
    assert of(lab, 'rennes', image)
    wait(lambda: image in command(lab, 'paris', 'glance-geo', 'trash', 'list'))
    fresh = command(
        lab,
        'paris',
        'glance-geo',
        'trash',
        'restore',
        image,
        '-f',
        'value',
        '-c',
        'id',
    ).strip()
    rennes.wait_active(fresh)
    assert rennes.read(fresh).content == data
    paris.wait_active(fresh)
    assert paris.read(fresh).content == data


def test_p7_locations_that_are_not_ours_are_refused(lab, paris):
    """A user who may set locations cannot claim another image's data."""
    own_image = create(paris, data_of(1_000_000, 8))
    url = paris.show(own_image)['locations'][0]['url']
    assert isinstance(location.parse(url), location.IPFSLocation)
    other = create(paris, b'another')
    cid = location.parse(paris.show(other)['locations'][0]['url']).cid
    for bad in (
        url,  # another image's
        f'ipfs://{cid}',  # not signed
        url.replace(location.parse(url).cid, cid),  # another CID
        url.replace('store=swarm', 'store=geo'),
        url[:-1] + ('0' if url[-1] != '0' else '1'),
        'ipfs://../../etc/passwd?store=swarm',
    ):
        image = paris.create()
        answer = paris.patch(
            image,
            {
                'op': 'add',
                'path': '/locations/-',
                'value': {'url': bad, 'metadata': {}},
            },
        )
        assert answer.status_code in (400, 403), (bad, answer.text)
        assert paris.show(image)['status'] == 'queued'
    assert paris.read(own_image).status_code == 200


def test_a_signed_location_of_something_else_than_a_file(lab, paris):
    """For example from a compromised store: an error, not an empty image."""
    directory = add_directory(node(lab, 'paris'))
    key_id, key = (
        (lab.directory / 'paris' / 'etc' / 'keys' / 'location.keys')
        .read_text()
        .split()[:2]
    )
    image = paris.create()
    url = location.issue_ipfs(
        'swarm', image, str(directory), '1' * 16, key_id, bytes.fromhex(key)
    ).uri
    answer = paris.patch(
        image,
        {
            'op': 'add',
            'path': '/locations/-',
            'value': {'url': url, 'metadata': {}},
        },
    )
    if answer.status_code == 200:
        answer = paris.read(image)
    assert answer.status_code >= 400, answer.text


# -- commands ----------------------------------------------------------------
def test_a_node_without_the_key_is_refused(lab, tmp_path):
    """P7: knowing the address of a node of the network is not enough."""
    stranger = kubo.Kubo(tmp_path / 'stranger')
    try:
        paris = json.loads(
            (lab.directory / 'paris' / 'ipfs' / 'config').read_text()
        )
        stranger.init(
            f'{paris["Addresses"]["Swarm"][0]}/p2p/'
            f'{paris["Identity"]["PeerID"]}'
        )
        stranger.start()
        assert stranger.node().reconnect() == 0
        assert stranger.node().peers() == []
    finally:
        stranger.kill()
