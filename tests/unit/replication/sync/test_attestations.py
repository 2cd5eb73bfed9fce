# SPDX-License-Identifier: Apache-2.0
"""P6, P7: sites relay attestations of writes and reject invalid ones."""

import pytest

from glance_geo.core import errors
from glance_geo.core.records import fields
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.rpc import framing
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync.attestation import (
    MARK,
    Attestations,
    ClaimVerifier,
    LatestWrite,
)
from tests.support.records.stored_records import memory_store

FIRST = 'rennes.1-0123456789ab'
SECOND = 'rennes.2-0123456789ab'


@pytest.fixture(scope='module')
def make(tmp_path_factory):
    """Return a factory for the attestation store of a site."""
    directory = tmp_path_factory.mktemp('keys')
    ca.create_authority(directory / 'ca')

    def create(name, authority='ca'):
        if not (directory / authority).exists():
            ca.create_authority(directory / authority)
        keys = directory / f'{name}-{authority}'
        if not keys.exists():
            ca.create_node(
                directory / authority, keys, name, name, ['127.0.0.1']
            )
        credentials = Credentials(
            SystemClock(),
            name,
            *(str(keys / f) for f in ('ca.crt', 'site.crt', 'site.key')),
        )
        records = memory_store(name)
        return Attestations(name, records, credentials)

    return create


def attestation_frames(source, own, vector, peer_vector):
    return list(source.frames(own, vector, peer_vector))


def test_p6_attestation_is_relayed_between_sites(make):
    """It is relayed only to peers that lack the writes."""
    rennes, nantes, paris = make('rennes'), make('nantes'), make('paris')
    vector = {FIRST: 5}
    for source, own, to in (
        (rennes, FIRST, nantes),
        (nantes, 'nantes.1-0123456789ab', paris),
    ):
        assert not attestation_frames(source, own, vector, vector)
        (frame,) = attestation_frames(source, own, vector, {FIRST: 4})
        to.take(frame)
        assert to.of('rennes') == LatestWrite(FIRST, 5)


def test_p6_latest_attestation_wins(make):
    rennes, paris = make('rennes'), make('paris')
    frames = {
        latest: rennes.own(LatestWrite(*latest))
        for latest in ((FIRST, 5), (FIRST, 7), (SECOND, 6))
    }
    for latest in ((FIRST, 5), (FIRST, 7), (FIRST, 5), (SECOND, 6)):
        paris.take(frames[latest])
    paris.take(frames[FIRST, 7])
    assert paris.of('rennes') == LatestWrite(SECOND, 6)


def test_p7_attestation_from_another_ca_is_ignored(make):
    paris = make('paris')
    paris.take(make('rennes', 'other').own(LatestWrite(FIRST, 5)))
    assert paris.of('rennes') is None


def test_p7_site_ignores_its_own_attestation(make):
    """Its metadata may have been restored from a backup since it signed."""
    rennes = make('rennes')
    rennes.take(make('rennes').own(LatestWrite(FIRST, 5)))
    assert rennes.of('rennes') is None


@pytest.mark.parametrize(
    'found',
    [
        None,
        {},
        [FIRST, 5, b''],
        [FIRST, -1, b'', b''],
        [5, 5, b'', b''],
        [FIRST, 5, 'x', b''],
    ],
)
def test_p7_malformed_attestation_aborts_the_rpc(make, found):
    with pytest.raises(errors.PeerMisbehaved):
        make('paris').take(MARK + framing.pack(found))


def test_p7_number_of_signature_checks_is_limited(make):
    verifier = ClaimVerifier(
        'nantes', 'paris', {}, lambda site: None, make('paris')
    )
    frame = MARK + framing.pack([FIRST, 5, b'', b''])
    for _ in range(fields.SITES_MAXIMUM):
        assert verifier.consume_attestation(frame)
    with pytest.raises(errors.PeerMisbehaved):
        verifier.consume_attestation(frame)


@pytest.mark.parametrize(
    'claim, is_believed',
    [
        ({SECOND: 6}, True),
        ({SECOND: 7}, False),
        # The site no longer writes under that incarnation.
        ({FIRST: 99}, True),
        ({'rennes.': 1}, True),
        ({'rennes.': 2}, False),
        ({'rennes.3-0123456789ab': 1}, False),
    ],
)
def test_p4_attested_claim_needs_no_verification_request(
    make, claim, is_believed
):
    paris, asked = make('paris'), []
    paris.take(make('rennes').own(LatestWrite(SECOND, 6)))
    verifier = ClaimVerifier('nantes', 'paris', {}, asked.append, paris)
    verifier.verified_vector(claim)
    assert asked == ([] if is_believed else ['rennes'])
