# SPDX-License-Identifier: Apache-2.0
"""Names and values of the greatest allowed length work everywhere."""

import pytest

from glance_geo.core.placement import replica_set
from glance_geo.core.records import fields
from tests.support.agents.membership import add_site
from tests.support.cloud.replicas import states

SITES = [letter * 32 for letter in 'abc']
HOST = '.'.join(['h' * 63] * 4)[:253]
DATA = bytes(range(256)) * 400


@pytest.mark.parametrize('policy', ['spread', 'sites'])
def test_an_image_is_placed_with_the_longest_values(make_cloud, policy):
    first, *others = cloud = make_cloud(
        *(f'{site}/{"n" * 32}' for site in SITES), zone='z' * 32
    )
    geo_sites = ','.join((SITES * 3)[:7]).ljust(255, ',')
    image = first.images.create(
        DATA, name='i' * 255, geo_policy=policy, geo_sites=geo_sites
    )
    cloud.wait_for(
        lambda: (
            {*states(first, image).values()} <= {'complete', 'shard'}
            and len(states(first, image)) == 3
        )
    )
    assert all(node.images.download(image) == DATA for node in others)


def test_any_reason_fits_into_a_placement_record():
    selected = replica_set.ReplicaSet(tuple(SITES), 'line\n' * 100)
    document = replica_set.to_document(selected)
    assert fields.is_value('placement', replica_set.FIELD, document)


def test_check_reports_a_placement_that_cannot_be_stored(cloud, monkeypatch):
    paris, *_ = cloud
    with monkeypatch.context() as patch:
        patch.setattr(replica_set, 'to_document', lambda _: {'sites': 1})
        image = paris.images.create(DATA, geo_policy='spread')
        cloud.wait_for(lambda: image in paris.attempt('check').text)
    cloud.wait_for(lambda: not paris.attempt('check').status)


def test_the_longest_names_get_keys_and_join(make_cloud, tmp_path):
    (paris,) = cloud = make_cloud('paris', peers='')
    init = 'site', 'init', SITES[0], '--ca-dir', cloud.authority
    init += '--dir', tmp_path / 'keys', '--overwrite', '--address'
    paris.run(*init, HOST, '--days', 10**12)
    for address in (f'{HOST}h', 'hôte', ''):
        assert 'invalid address' in paris.attempt(*init, address).messages
    joined = add_site(cloud, paris, SITES[1])
    cloud.sync()
    paris.run('site', 'set', joined.site, '--zone', 'z' * 32)
    joined.restart(advertise_address=f'{HOST}:65535')
    cloud.sleep(5)
    assert HOST in str(joined.records.get('site', joined.site))
