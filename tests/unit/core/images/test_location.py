# SPDX-License-Identifier: Apache-2.0
"""P7: locations are signed, and names never become paths."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images import location

IMAGE = '11111111-2222-3333-4444-555555555555'
KEY = b'k' * 32


def issued(**changes):
    parts = {
        'store': 'geo',
        'image': IMAGE,
        'manifest': bytes(32),
        'nonce': '0' * 16,
        'key_id': 'k1',
        'key': KEY,
        **changes,
    }
    return location.issue(**parts)


def test_round_trip():
    signed = issued()
    parsed = location.parse(signed.uri)
    assert parsed == signed
    location.verify(parsed, {'k0': b'x' * 32, 'k1': KEY})


@pytest.mark.parametrize(
    'change',
    [
        {'store': '../etc'},
        {'image': '../../etc/passwd'},
        {'image': IMAGE.upper().replace('1', 'G')},
        {'nonce': 'zz'},
        {'key_id': 'a/b'},
    ],
)
def test_p7_malformed_parts_are_refused(change):
    with pytest.raises(errors.LocationInvalid):
        issued(**change)


@pytest.mark.parametrize(
    'uri',
    [
        '',
        'file:///etc/passwd',
        'geo://',
        'geo://geo/x/y/z/k.s',
        f'geo://geo/{IMAGE}/../0000000000000000/k1.00',
        f'geo://geo/{IMAGE}/{"0" * 64}/{"0" * 16}/k1',
        'geo://' + 'a' * 1000,
    ],
)
def test_p7_malformed_locations_are_rejected(uri):
    with pytest.raises(errors.LocationInvalid):
        location.parse(uri)


def test_p7_an_unknown_key_is_refused():
    with pytest.raises(errors.LocationInvalid, match='unknown key'):
        location.verify(issued(), {'k2': KEY})


# -- ipfs:// ------------------------------------------------------------------
CID = 'bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku'


def ipfs(**changes):
    parts = {
        'store': 'swarm',
        'image': IMAGE,
        'cid': CID,
        'nonce': '0' * 16,
        'key_id': 'k1',
        'key': KEY,
        **changes,
    }
    return location.issue_ipfs(**parts)


def test_an_ipfs_location_is_its_cid_and_a_proof():
    signed = ipfs()
    assert signed.uri.startswith(f'ipfs://{CID}?')
    assert location.parse(signed.uri) == signed
    location.verify(location.parse(signed.uri), {'k1': KEY})


@pytest.mark.parametrize(
    'uri',
    [
        f'ipfs://{CID}',
        f'ipfs://{CID}?store=swarm',
        ipfs().uri + '&more=1',
        ipfs().uri.replace('store=', 'stores='),
        ipfs().uri.replace(CID, '../etc/passwd'),
        ipfs().uri.replace(CID, ''),
        ipfs().uri.replace(CID, CID.upper()),
        ipfs().uri + 'x' * 600,
        ipfs().uri.replace('&image=', '&store=geo&image='),
    ],
)
def test_p7_malformed_ipfs_locations_are_rejected(uri):
    with pytest.raises(errors.LocationInvalid):
        location.parse(uri)


@pytest.mark.parametrize(
    'make, change',
    [
        *(
            (make, change)
            for make in (issued, ipfs)
            for change in (
                {'image': IMAGE[:-1] + '6'},
                {'store': 'other'},
                {'nonce': '1' * 16},
            )
        ),
        (issued, {'manifest': b'm' * 32}),
        (ipfs, {'cid': 'bafkrei' + 'a' * 52}),
    ],
)
def test_p7_a_changed_location_is_refused(make, change):
    changed = make(**change)
    forged = changed.uri.replace(changed.signature, make().signature)
    with pytest.raises(errors.LocationInvalid, match='signature'):
        location.verify(location.parse(forged), {'k1': KEY})
