# SPDX-License-Identifier: Apache-2.0
"""A greedy project on real sites does not block other projects' requests or
replication between the sites (P4, P6).
"""

import concurrent.futures
import json
import re

import pytest

from tests.support.ipfs_files import data_of
from tests.support.labs import Client, Lab, command, wait

SITES = ('paris', 'rennes')
GREEDY = 'mallory:greedy:member'


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('greedy') / 'lab')
    deployment.up(SITES)
    yield deployment
    deployment.down()


def configure(lab, site, old, new):
    """Change a site's configuration, and start it again."""
    path = lab.directory / site / 'etc' / 'glance-api.conf'
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))
    for role in ('glance-api', 'agent'):
        lab.kill(site, role)
        lab.start(site, role)


def limit(lab, site, size):
    """Set the size limit of a site's store, in MiB."""
    path = lab.directory / site / 'etc' / 'glance-api.conf'
    (present,) = re.findall(
        r'\[geo\]\n(?:geo_store_size_limit = \d+\n)?', path.read_text()
    )
    configure(lab, site, present, f'[geo]\ngeo_store_size_limit = {size}\n')


def test_p4_a_greedy_project_does_not_block_other_projects(lab):
    greedy, modest = Client(lab, 'paris', GREEDY), Client(lab, 'paris')
    remote = Client(lab, 'rennes')
    image = greedy.create('greedy')
    refused = greedy.patch(
        image, {'op': 'add', 'path': '/p', 'value': 'x' * 17 * 1024 * 1024}
    )
    assert refused.status_code == 413 and 'at most 65536' in refused.text
    refused = greedy.patch(
        image,
        *(
            {'op': 'add', 'path': f'/p{n}', 'value': 'x' * 50_000}
            for n in range(40)
        ),
    )
    assert refused.status_code == 413 and 'image' in refused.text
    refused = greedy.http.post(
        '/v2/images', json={'name': 'x', 'p': 'x' * 100_000}
    )
    assert refused.status_code == 413
    assert (
        greedy.patch(
            image, {'op': 'add', 'path': '/geo_policy', 'value': 'everwhere'}
        ).status_code
        == 400
    )
    assert (
        greedy.patch(
            image, {'op': 'add', 'path': '/geo_sites', 'value': 'renes'}
        ).status_code
        == 400
    )

    def upload(number):
        made = greedy.create(f'big {number}')
        data = data_of(4_000_000, 100 + number)
        return greedy.upload(made, data).status_code

    def circle(number):
        greedy.patch(
            image, {'op': 'add', 'path': f'/c{number}', 'value': 'x' * 1000}
        )
        return greedy.patch(
            image, {'op': 'remove', 'path': f'/c{number}'}
        ).status_code

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        busy = [
            pool.submit(work, number)
            for number in range(12)
            for work in (upload, circle)
        ]
        for number in range(5):
            theirs = modest.create(f'theirs {number}', b'y' * 100_000)
            wait(
                lambda theirs=theirs: (
                    (remote.show(theirs) or {}).get('status') == 'active'
                ),
                60,
            )
            assert remote.read(theirs).content == b'y' * 100_000
        assert {done.result() for done in busy} <= {200, 204, 409}


def test_a_policy_rule_restricts_placement_to_administrators(lab):
    (lab.directory / 'paris' / 'etc' / 'policy.yaml').write_text(
        '"geo:set_placement": "rule:context_is_admin"\n'
    )
    configure(
        lab,
        'paris',
        '[glance_store]\n',
        f'[oslo_policy]\npolicy_file = {lab.directory}/paris/etc/'
        f'policy.yaml\n\n[glance_store]\n',
    )
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    image = paris.create()
    change = {'op': 'add', 'path': '/geo_policy', 'value': 'everywhere'}
    answer = paris.patch(image, change)
    assert answer.status_code == 403 and 'geo:set_placement' in answer.text
    assert 'geo_policy' not in paris.show(image)
    answer = paris.http.post(
        '/v2/images', json={'name': 'x', 'geo_policy': 'local'}
    )
    assert answer.status_code == 403
    assert (
        Client(lab, 'paris', 'root:demo:admin')
        .patch(image, change)
        .status_code
        == 200
    )
    # The owner can still upload the image, but not remove its placement.
    assert paris.upload(image, b'data').status_code == 204
    removal = {'op': 'remove', 'path': '/geo_policy'}
    assert paris.patch(image, removal).status_code == 403
    wait(lambda: (rennes.show(image) or {}).get('status') == 'active')
    assert rennes.patch(image, {**change, 'value': 'local'}).status_code == 200


def test_p9_default_placement_keeps_snapshots_local_and_is_explained(lab):
    configure(
        lab,
        'paris',
        '[glance_geo]\n',
        '[glance_geo]\ndefault_placement = image_type=snapshot '
        'geo_policy=local\n',
    )
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    image = paris.create(data=data_of(300_000, 9), image_type='snapshot')
    wait(lambda: (rennes.show(image) or {}).get('status') == 'active')
    answer = rennes.read(image)
    reason = 'geo_policy: default of site paris for image_type=snapshot'
    assert answer.status_code == 403 and reason in answer.text
    assert reason in command(
        lab, 'rennes', 'glance-geo', 'image', 'show', image
    )


@pytest.mark.long
def test_p3_a_full_store_rejects_uploads_but_serves_reads(lab):
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    # Placement requires this replica, so it is never evicted and the store
    # stays full.
    full = Client(lab, 'paris', 'root:demo:admin').create(
        data=data_of(3_000_000, 1), geo_policy='everywhere'
    )
    wait(
        lambda: (
            {
                row['site']: row['state']
                for row in json.loads(
                    command(
                        lab,
                        'rennes',
                        'glance-geo',
                        'image',
                        'show',
                        full,
                        '-f',
                        'json',
                    )
                )
            }['rennes']
            == 'complete'
        ),
        60,
    )
    limit(lab, 'rennes', 1)
    assert rennes.upload(rennes.create(), b'x' * 1000).status_code == 413
    data = data_of(6_000_000, 2)
    image = paris.create(data=data)
    wait(lambda: (rennes.show(image) or {}).get('status') == 'active')
    for _ in range(2):
        answer = wait(
            lambda: (lambda got: got.status_code == 200 and got)(
                rennes.read(image)
            ),
            60,
        )
        assert answer.content == data
    answer = rennes.read(image, Range='bytes=4000000-4000999')
    assert answer.content == data[4_000_000:4_001_000]
    status = command(lab, 'rennes', 'glance-geo', 'status', '-f', 'json')
    assert '"chunks_passed_through": 0' not in status


@pytest.mark.long
def test_p8_replicas_are_evicted_for_uploads_but_not_for_oversized_images(lab):
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    limit(lab, 'rennes', 20)
    copy = paris.create(data=data_of(10_000_000, 3))
    wait(lambda: (rennes.show(copy) or {}).get('status') == 'active')

    def held(image, site='paris'):
        return {
            row['site']: row
            for row in json.loads(
                command(
                    lab,
                    site,
                    'glance-geo',
                    'image',
                    'show',
                    image,
                    '-f',
                    'json',
                )
            )
        }['rennes']

    wait(
        lambda: (
            rennes.read(copy).status_code == 200
            and held(copy)['state'] == 'complete'
        ),
        60,
    )
    huge = Client(lab, 'paris', 'root:demo:admin').create(
        data=data_of(40_000_000, 4), geo_policy='everywhere'
    )
    wait(lambda: held(huge)['state'] == 'does not fit', 60)
    assert 'MiB more' in held(huge)['error']
    assert held(copy)['state'] == 'complete'
    image = rennes.create()
    answer = rennes.upload(image, data_of(9_000_000, 5))
    assert answer.status_code == 204, answer.text
    wait(lambda: held(copy, 'rennes')['state'] == 'none')
