# SPDX-License-Identifier: Apache-2.0
"""Real IPFS nodes: each failure is one clear error, and pin references protect
stored files (P1, P7, P8).
"""

import io
import json
import os
import signal
import subprocess
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.ipfs import cids
from glance_geo.store.body import SizeMismatch
from glance_geo.store.ipfs import writing
from glance_geo.store.ipfs.node import IPFSNode
from glance_geo.store.ipfs.pins import PinReferences
from tests.support.image_data.ipfs_files import (
    MIB,
    NONCE,
    data_of,
    read,
    reader,
    store,
)
from tests.support.image_data.unixfs_nodes import add_directory
from tests.support.servers import kubo
from tests.support.servers.kubo_proxy import Proxy

pytestmark = pytest.mark.real_servers


# -- CIDs that are not images -----------------------------------------------
def test_a_cid_that_is_no_file_is_refused(here):
    node = here.node()
    directory = add_directory(node)
    with pytest.raises(errors.CIDInvalid, match='directory'):
        reader(node, str(directory)).read()
    with pytest.raises(errors.CIDInvalid):
        cids.parse('QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn')


# -- the node ---------------------------------------------------------------


def test_a_late_block_is_requested_again(nodes, rng):
    """The request is repeated before the timeout, because a node may drop
    it.
    """
    data = rng.randbytes(1000)
    cid = cids.of_leaf(data)
    timer = threading.Timer(5.0, lambda: store(nodes[1].node(), data))
    timer.start()
    try:
        assert nodes[0].node(timeout=20.0).block(cid) == data
    finally:
        timer.join()


@pytest.mark.parametrize('secret', ['', 'bearer:wrong', 'basic:a:b'])
def test_p7_a_rejected_credential_error_names_the_option(here, secret):
    with pytest.raises(errors.PeerRefused, match='ipfs_auth_file') as caught:
        here.node(secret=secret).identity()
    assert 'wrong' not in str(caught.value)


def test_p7_the_rpc_allows_what_is_needed_and_no_more(here):
    for path in ('/config/show', '/shutdown', '/key/list', '/block/rm'):
        with pytest.raises(errors.PeerRefused):
            here.node()._call(path)


def test_a_secret_of_another_form_is_refused_without_being_shown(here):
    with pytest.raises(errors.ConfigurationInvalid) as caught:
        here.node(secret='hunter2')
    assert 'hunter2' not in str(caught.value)


def test_a_node_that_is_down(tmp_path):
    node = IPFSNode('/ip4/127.0.0.1/tcp/9/http', timeout=1)
    with pytest.raises(errors.Unreachable, match='is unreachable'):
        store(node, b'x')


def test_a_node_that_hangs_and_recovers(here):
    node = here.node(timeout=30.0)
    data = data_of(2 * MIB, 25)
    cid = store(node, data).cid
    here.process.send_signal(signal.SIGSTOP)
    try:
        with pytest.raises(errors.Unreachable, match='did not respond'):
            read(here.node(timeout=1.0), cid)
        with pytest.raises(errors.Unreachable, match='did not respond'):
            store(here.node(timeout=1.0), data)
    finally:
        here.process.send_signal(signal.SIGCONT)
    assert read(node, cid) == data


def test_a_full_ipfs_repository_rejects_uploads(here):
    class Small(IPFSNode):
        def space(self):
            return super().space()[0], 10_000_000

    node = Small(f'{here.site["ipfs_api"]}/http', here.secret)
    with pytest.raises(errors.StoreFull, match='StorageMax'):
        store(node, data_of(100), 20_000_000)


def test_a_full_disk(tmp_path):
    kubo.skip_if_unavailable()
    if os.geteuid():
        pytest.skip('mounts a small disk: needs root')
    disk = tmp_path / 'disk'
    disk.mkdir()
    subprocess.run(
        ['mount', '-t', 'tmpfs', '-o', 'size=24m', 'tmpfs', disk], check=True
    )
    daemon = None
    try:
        daemon = kubo.Kubo(disk / 'k').start()
        node = daemon.node()
        retained = data_of(3 * MIB, 26)
        cid = store(node, retained).cid
        with pytest.raises(errors.StoreFull, match='no space left'):
            store(node, data_of(40 * MIB, 27))
        assert read(node, cid) == retained
        assert {ref.cid for ref in PinReferences(node, 'swarm').all()} == {cid}
    finally:
        if daemon is not None:
            daemon.kill()
        subprocess.run(['umount', '-l', disk], check=True)


def test_an_interrupted_ipfs_upload_leaves_no_pin(here):
    node = here.node()
    before = set(node.pins())
    data = data_of(3 * MIB, 28)
    for size in (len(data) - 1, len(data) + 1):
        with pytest.raises(SizeMismatch):
            store(node, data, size)

    class Failing(io.BytesIO):
        def read(self, size=-1):
            if self.tell() > MIB:
                raise OSError('the client went away')
            return super().read(size)

    with pytest.raises(OSError, match='went away'):
        writing.write(
            node,
            PinReferences(node, 'swarm'),
            str(uuid.uuid4()),
            NONCE,
            Failing(data),
            0,
            'sha512',
        )
    assert set(node.pins()) == before


# -- P8: references ---------------------------------------------------------


@pytest.mark.parametrize(
    'times', [15, pytest.param(400, marks=pytest.mark.long)]
)
def test_p8_concurrent_store_and_unpin_of_one_file(here, times, rng):
    """In every interleaving, an acknowledged file ends up pinned and
    complete.
    """
    data = data_of(MIB + 1, 30)
    nodes = [here.node(timeout=10.0) for _ in range(3)]

    def later(delay, do, *arguments):
        time.sleep(delay)  # vary the interleaving
        return do(*arguments)

    def put(image):
        return store(nodes[0], data, image=image, name='race').cid

    image = str(uuid.uuid4())
    cid = put(image)
    old = PinReference(image, cid, NONCE)
    keeping, leaving = (PinReferences(node, 'race') for node in nodes[:2])
    with ThreadPoolExecutor(3) as pool:
        for number in range(times):
            new = PinReference(str(uuid.uuid4()), cid, NONCE)
            if number % 2:  # short operations overlap more often
                longest, operations = 0.006, [(keeping.pin, new)]
            else:
                longest, operations = 0.03, [(put, new.image)]
            if number % 8 == 0:
                operations.append((nodes[2].collect,))
            operations.append((leaving.unpin, old))
            done = [
                pool.submit(later, rng.random() * longest, *item)
                for item in operations
            ]
            try:
                for item in reversed(done):
                    item.result()
            except (errors.ChunkMissing, errors.ImageDataUnavailable):
                # The file was garbage-collected before it was referenced. The
                # write is not acknowledged, and leaves no reference.
                assert number % 8 == 0 and new not in keeping.all()
                put(new.image)
            assert nodes[0].is_pinned(cids.parse(cid))
            assert read(nodes[0], cid) == data
            old = new


def test_p8_what_is_stored_just_before_the_unpin_stays_pinned(here):
    """Regression test: garbage collection on the node delays an unpin, while
    another writer stores the file and sees it as pinned.
    """
    node, image = here.node(), str(uuid.uuid4())
    cid = store(node, data_of(MIB + 1, 32), image=image, name='held').cid
    new = PinReference(str(uuid.uuid4()), cid, NONCE)

    class HeldBack(IPFSNode):
        def unpin(self, cid):
            PinReferences(node, 'held').pin(new)
            super().unpin(cid)

    PinReferences(HeldBack(node.address, here.secret), 'held').unpin(
        PinReference(image, cid, NONCE)
    )
    assert node.is_pinned(cids.parse(cid))
    PinReferences(node, 'held').unpin(new)
    assert not node.is_pinned(cids.parse(cid))


def test_p8_a_missing_pin_is_repaired(here):
    node = here.node(timeout=30.0)
    refs = PinReferences(node, 'repair')
    cid = store(node, data_of(2 * MIB, 31), name='repair').cid
    node.unpin(cids.parse(cid))
    node.collect()  # the reference still protects the file
    assert refs.repair() == [] and node.is_pinned(cids.parse(cid))


def test_an_orphaned_pin_is_removed_after_a_grace_period(here):
    node = here.node()
    refs = PinReferences(node, 'orphans')
    cid = node.add(iter([b'of an upload whose process died']), refs.pin_name)
    refs.repair()
    assert node.is_pinned(cid)
    refs.orphan_seconds = 0.0
    refs.repair()
    assert not node.is_pinned(cid)


@pytest.mark.parametrize(
    'kills', [4, pytest.param(60, marks=pytest.mark.long)]
)
def test_p1_what_was_acknowledged_survives_a_kill(tmp_path, kills, rng):
    kubo.skip_if_unavailable()
    daemon = kubo.Kubo(tmp_path / 'k')
    try:
        acknowledged = {}
        for turn in range(kills):
            daemon.start()
            node = daemon.node(timeout=30.0)
            # On a busy machine, no upload may finish before the timer fires.
            data = data_of(1_500_000, 1000 * turn + 999)
            acknowledged[store(node, data).cid] = data
            killer = threading.Timer(0.1 + rng.random(), daemon.process.kill)
            killer.start()
            try:
                for number in range(200):
                    data = data_of(1_500_000, 1000 * turn + number)
                    acknowledged[store(node, data).cid] = data
            except errors.GeoError:
                pass
            killer.join()
            daemon.kill()
        daemon.start()
        node = daemon.node(timeout=30.0)
        node.collect()
        retained = {ref.cid for ref in PinReferences(node, 'swarm').all()}
        for cid, data in acknowledged.items():
            assert read(node, cid) == data and cid in retained
            assert node.is_pinned(cids.parse(cid))
    finally:
        daemon.kill()


# -- ways to reach a node ---------------------------------------------------
def test_a_unix_socket_and_basic_authentication(tmp_path):
    kubo.skip_if_unavailable()
    daemon = kubo.Kubo(tmp_path / 'k')
    path = tmp_path / 'api.sock'
    auth = daemon.directory / 'etc' / 'keys' / 'ipfs.auth'
    auth.write_text('basic:glance:a:colon\n')
    config = daemon.directory / 'ipfs' / 'config'
    daemon.init()
    document = json.loads(config.read_text())
    document['Addresses']['API'] = [daemon.site['ipfs_api'], f'/unix{path}']
    config.write_text(json.dumps(document))
    try:
        daemon.start()
        node = daemon.node(address=f'/unix{path}')
        data = data_of(2 * MIB, 32)
        assert read(node, store(node, data).cid) == data
        with pytest.raises(errors.PeerRefused):
            daemon.node(
                address=f'/unix{path}', secret='basic:glance:b'
            ).identity()
    finally:
        daemon.kill()


def test_p7_ipfs_over_tls_with_a_private_ca(here, tmp_path):
    import ssl

    from glance_geo.replication.pki import ca

    ca.create_authority(tmp_path / 'ca')
    ca.create_node(
        tmp_path / 'ca', tmp_path / 'n', 'paris', 'paris', ['127.0.0.1'], False
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(
        tmp_path / 'n' / 'site.crt', tmp_path / 'n' / 'site.key'
    )
    with Proxy(here, tls=tls).running() as proxy:
        with pytest.raises(errors.Unreachable, match='[Cc]ertificate|CERTIF'):
            here.node(address=proxy.address).identity()
        node = IPFSNode(
            proxy.address, here.secret, str(tmp_path / 'n' / 'ca.crt'), 5.0
        )
        assert node.identity()['ID'] == here.id
