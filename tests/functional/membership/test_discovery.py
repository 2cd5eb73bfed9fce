# SPDX-License-Identifier: Apache-2.0
"""Running agents discover each other through site records, without a change to
their own ``peers`` option or a restart.
"""

import pytest

from glance_geo.core.topology import Address
from glance_geo.replication.cluster import discovery, trust
from tests.support.agents.membership import list_peer, reachable
from tests.support.records import forgery
from tests.support.records.stored_records import memory_store


@pytest.fixture
def cloud(make_cloud):
    """Paris lists rennes and lyon, whose ``peers`` list only paris."""
    cloud = make_cloud('paris', peers='')
    (paris,) = cloud
    for site in ('rennes', 'lyon'):
        list_peer(paris, cloud.add(site, peers=f'paris@{paris.address}'))
    return cloud


def link(node, site):
    """Return the status of a node's link to a site, or None."""
    return {peer.site: peer for peer in node.status().peers}.get(site)


def test_p3_a_site_is_discovered_followed_and_dropped(cloud):
    paris, rennes, lyon = cloud
    cloud.start()
    cloud.wait_for(lambda: all(len(reachable(node)) == 2 for node in cloud))
    image = lyon.images.create(b'data')
    cloud.sync()
    assert rennes.images.download(image) == b'data'
    lyon.stop()
    lyon.address = '127.0.0.1:7000'
    lyon.start()
    cloud.wait_for(lambda: link(rennes, 'lyon').address == lyon.address)
    cloud.wait_for(lambda: 'lyon' in reachable(rennes))
    paris.run('site', 'retire', 'lyon', '--force')
    cloud.wait_for(lambda: not link(rennes, 'lyon'))


def test_a_site_that_advertises_no_address_is_not_contacted(cloud):
    paris, rennes, lyon = cloud
    lyon.configure(advertise_address='none')
    cloud.start()
    cloud.sleep(40)
    assert 'lyon' in rennes.status().trusted_sites
    assert link(rennes, 'lyon') is None


def test_p7_a_wrong_address_cannot_impersonate_a_site(cloud):
    paris, rennes, lyon = cloud
    lyon.configure(advertise_address=paris.address)
    cloud.start()
    cloud.sleep(40)
    assert 'is site paris, not lyon' in link(rennes, 'lyon').error
    assert reachable(rennes) == {'paris'}
    # The address in ``peers`` takes precedence.
    assert reachable(paris) == {'rennes', 'lyon'}


def test_p6_invented_sites_are_tried_in_batches_and_delay_nothing(cloud):
    paris, rennes, lyon = cloud
    cloud.start()
    invented = {f'x{number}' for number in range(20)}
    for site in sorted(invented):
        records = memory_store(site)
        fields = {'site': {'address': '127.0.0.1:1'}}
        lyon.records.merge(records.create('site', site, lambda _, f=fields: f))
        lyon.records.replication.advance(records.replication.vector())
    trust.vouch_for(lyon.records, 'lyon', *invented)

    def tried():
        return invented & {peer.site for peer in rennes.status().peers}

    lyon.run('sync')
    assert len(cloud.wait_for(tried)) < len(invented)
    image = paris.images.create(b'data')
    cloud.wait_for(lambda: image in rennes.images.list(), 1)
    assert rennes.images.download(image) == b'data'
    cloud.wait_for(lambda: tried() == invented)


def test_p6_the_number_of_discovered_sites_is_limited():
    trusted = {f'x{number}': 'here' for number in range(5000)}
    addresses = dict.fromkeys(trusted, Address('a', 1))
    selected = discovery.select_peers(
        trusted, addresses, discovery.MAX_DISCOVERED_SITES
    )
    assert len(selected) == discovery.MAX_DISCOVERED_SITES


def test_p7_an_invalid_address_is_ignored():
    records = memory_store('paris')
    for text in (
        '',
        'x',
        ':1',
        'x:0',
        'x:65536',
        'x:1/a',
        'a@b:1',
        'x y:1',
        'x:1\n',
        7,
    ):
        with forgery.without_validation():
            record = records.update(
                'site', 'paris', lambda _, t=text: {'site': {'address': t}}
            )
        assert trust.address_of(record) is None, text
