# SPDX-License-Identifier: Apache-2.0
"""An operator changes the location keys of three sites that are in use."""

import itertools
import json

import pytest

from glance_geo.core.images import location
from tests.support.labs import Client, command, wait
from tests.support.traffic import Traffic


def rotate(lab, site, *arguments):
    return json.loads(
        command(
            lab, site, 'glance-geo', 'keys', 'rotate', '-f', 'json', *arguments
        )
    )


def copy(lab, site):
    """Copy the authority's keys to a site as "cp" does: in place."""
    (lab.directory / site / 'etc' / 'keys' / 'location.keys').write_text(
        (lab.directory / 'ca' / 'location.keys').read_text()
    )


def forge(client, key_id, key, manifest):
    """Set a location that an attacker has signed with a stolen key."""
    image = client.create()
    url = location.issue('geo', image, manifest, '0' * 16, key_id, key).uri
    return client.patch(
        image,
        {
            'op': 'add',
            'path': '/locations/-',
            'value': {'url': url, 'metadata': {}},
        },
    )


@pytest.mark.long
def test_p3_keys_change_under_load_and_no_request_fails(lab, sites):
    paris, rennes, nantes = sites
    authority = ('--ca-dir', str(lab.directory / 'ca'))
    old, key = (lab.directory / 'ca' / 'location.keys').read_text().split()[:2]
    stolen = old, bytes.fromhex(key)
    data = b'from before' * 1000
    image = Client(lab, 'paris', 'root:demo:admin').create(
        data=data, visibility='public'
    )
    manifest = location.parse(
        paris.show(image)['locations'][0]['url']
    ).manifest
    mallory = Client(lab, 'paris', 'mallory:evil:member')
    refused = forge(mallory, *stolen, manifest)
    # The signature is valid, but the store has no such data for that image.
    assert (
        refused.status_code,
        'does not list the requested data' in refused.text,
    ) == (503, True), refused.text
    shared = [(image, data)]
    traffic = [Traffic(client, shared) for client in sites]

    def goes_on():
        """Wait until each site has completed a new round of requests."""
        before = [load.done for load in traffic]
        wait(
            lambda: (
                any(load.failed for load in traffic)
                or all(
                    load.done > done + 1
                    for load, done in zip(traffic, before, strict=True)
                )
            ),
            60,
        )
        assert not [load.failed for load in traffic if load.failed]

    try:
        goes_on()
        signing_key = rotate(lab, 'paris', *authority)['signing_key']
        for client in sites:
            copy(lab, client.site)
            goes_on()
        assert rotate(lab, 'paris', *authority, '--remove', old)[
            'accepted'
        ] == [signing_key]
        for client in reversed(sites):
            copy(lab, client.site)
            goes_on()
    finally:
        for load in traffic:
            load.stop()
    assert not list(itertools.chain(*(load.failed for load in traffic)))

    # Locations signed with the old key remain valid, even in a process that
    # never loaded that key. New locations signed with it are rejected.
    lab.kill('paris', 'glance-api')
    lab.start('paris', 'glance-api')
    assert forge(mallory, *stolen, manifest).status_code == 400
    for client in sites:
        assert client.read(image).content == data
    owner = Client(lab, 'nantes', 'root:demo:admin')
    owner.set(image, name='changed')
    (listed,) = owner.show(image)['locations']
    assert location.parse(listed['url']).key_id == old
    # A client may send a location back with modified metadata.
    at_home = Client(lab, 'paris', 'root:demo:admin')
    answer = at_home.patch(
        image,
        {
            'op': 'replace',
            'path': '/locations',
            'value': [
                {
                    'url': listed['url'],
                    'metadata': {**listed['metadata'], 'note': 'x'},
                }
            ],
        },
    )
    assert answer.status_code == 200, answer.text
    assert owner.read(image).content == data
    assert owner.delete(image).status_code == 204
    for site in ('paris', 'rennes', 'nantes'):
        command(lab, site, 'glance-geo', 'sync')
    wait(lambda: not rotate(lab, 'paris')['mismatches'])
    assert rotate(lab, 'paris')['next_step'].startswith('Nothing')
