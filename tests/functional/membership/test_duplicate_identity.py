# SPDX-License-Identifier: Apache-2.0
"""Two sites that run under the same name by mistake, with separate keys and
metadata (P4, P9).
"""

import shutil
import types

import pytest

from glance_geo.core import errors, health
from glance_geo.core.records import codec
from glance_geo.core.topology import Address
from glance_geo.replication.cluster.leader import DuplicateSiteDetector
from tests.support.agents.peers import peer_table
from tests.support.attacks.members import assert_healthy
from tests.support.records.stored_records import memory_store

pytestmark = pytest.mark.hostile


def test_p9_duplicate_sites_are_reported_and_do_not_block_sync(cloud):
    *_, nantes = cloud
    twin = cloud.add('nantes/twin', metadata_backend=None, node_name=None)
    cloud.remove(twin)
    shutil.copytree(nantes.keys, twin.keys, dirs_exist_ok=True)
    twin.start()
    try:
        cloud.wait_for(
            lambda: any(
                'nantes/nantes is already running'
                in health.summary(n.status())[1]
                for n in (nantes, twin)
            ),
            300,
        )
        assert_healthy(cloud)
    finally:
        twin.kill()


def test_p7_a_peer_cannot_make_a_site_its_own_duplicate(cloud):
    """The peers report another address of the same node, such as a proxy."""
    *peers, nantes = cloud
    servers, proxy = cloud.environment.network.servers, '127.0.0.1:1'
    forged = memory_store('nantes').create(
        'site', 'nantes', lambda _: {'site': {'address': proxy}}
    )
    for peer in peers:
        peer.tamper['/v1/standing'] = lambda honest: codec.encode(forged)
    servers[proxy] = servers[nantes.address]
    nantes.records.rollbacks.renew_incarnation()
    cloud.wait_for(lambda: '/v1/standing' in nantes.requests, 300)
    cloud.sleep(1)
    assert 'already running' not in health.summary(nantes.status())[1]


def test_p9_duplicate_with_unreadable_record_is_detected():
    log = memory_store('lyon')
    log.create('site', 'lyon', lambda _: {'site': {'address': '127.0.0.1:1'}})
    twin = types.SimpleNamespace(
        get_site_status=lambda: b'later', close=lambda: None
    )
    twins = DuplicateSiteDetector(
        log,
        peer_table('lyon', log),
        'lyon/lyon',
        lambda site, address, node: twin,
    )
    with pytest.raises(
        errors.ConfigurationInvalid, match='is already running'
    ):
        twins.check(Address('127.0.0.1', 2))
