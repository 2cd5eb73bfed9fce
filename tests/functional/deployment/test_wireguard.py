# SPDX-License-Identifier: Apache-2.0
"""The manual's WireGuard example connects a site that is behind NAT."""

import contextlib
import os
import shutil
import subprocess

import pytest

from glance_geo.replication.pki import ca
from tests import ROOT
from tests.support.cloud.fixtures import open_cloud
from tests.support.manual.documents import blocks
from tests.support.sites.machines import Network

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.long,
    pytest.mark.skipif(
        os.geteuid() or not all(map(shutil.which, ('wg-quick', 'socat'))),
        reason='needs root, and: apt-get install wireguard-tools wireguard-go '
        'socat',
    ),
]
# The router forwards no packets. Like a NAT, it sends the datagrams of nantes
# from its own address, and passes back only the replies.
_NAT = 'UDP4-LISTEN:51820,bind=198.51.100.1,fork', 'UDP4:192.0.2.1:51820'


def run(*command, **options):
    return subprocess.check_output(command, text=True, **options).strip()


def start(stack, namespace, *command):
    process = subprocess.Popen(
        ['ip', 'netns', 'exec', namespace, *command], start_new_session=True
    )
    stack.callback(process.wait)
    stack.callback(os.killpg, process.pid, 9)


def connect(network):
    """Return the namespaces of paris and nantes, with a NAT between them."""
    paris, router, nantes = map(network.plug, (1, 2, 3))
    for namespace, command in (
        (nantes, 'link delete eth0'),
        (nantes, f'link add lan up type veth peer name lan netns {router}'),
        (nantes, 'address add 198.51.100.2/24 dev lan'),
        (router, 'address add 198.51.100.1/24 dev lan'),
        (router, 'link set lan up'),
    ):
        run('ip', '-n', namespace, *command.split())
    start(network, router, 'socat', *_NAT)
    return paris, nantes


def test_writes_and_image_data_leave_through_the_tunnel(tmp_path, rng):
    *tunnels, options = (
        block.text
        for block in blocks(ROOT / 'doc/source/operator/links.rst')
        if block.section == 'Sites behind NAT'
    )
    values = {'paris.example.org': '198.51.100.1'}
    for site in ('PARIS', 'NANTES'):
        key = values[f'{site}_PRIVATE_KEY'] = run('wg', 'genkey')
        values[f'{site}_PUBLIC_KEY'] = run('wg', 'pubkey', input=key)
    with (
        open_cloud(0, real_time=True) as cloud,
        Network() as network,
        contextlib.ExitStack() as stack,
    ):
        paris, nantes = cloud.add('paris'), cloud.add('nantes')
        for node, namespace, text in zip(
            cloud, connect(network), tunnels, strict=True
        ):
            for name, value in values.items():
                text = text.replace(name, value)
            # The control sockets of wireguard-go share one directory.
            file = tmp_path / f'{node.site}{os.getpid()}.conf'
            file.write_text(text)
            quick = 'ip', 'netns', 'exec', namespace, 'wg-quick'
            subprocess.run([*quick, 'up', file], check=True)
            stack.callback(subprocess.run, [*quick, 'down', file])
            address = text.split('Address = ')[1].partition('/')[0]
            names = node.site, node.site, [address]
            ca.create_node(cloud.authority, node.keys, *names, overwrite=True)
            node.configure(
                peers=options.partition('peers = ')[2].strip(),
                listen='0.0.0.0:9494',
                advertise_address='',
            )
            agent = 'glance-geo-agent', f'--config-file={node.config_file}'
            start(stack, namespace, *agent)
        cloud.wait_for(
            lambda: not any(node.attempt('check').status for node in cloud)
        )
        data = rng.randbytes(1_000_000)
        image = nantes.images.create(data)
        cloud.sync(paris, nantes)
        assert paris.images.download(image) == data
