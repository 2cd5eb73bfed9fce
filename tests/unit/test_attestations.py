# SPDX-License-Identifier: Apache-2.0
"""P6, P7: what sites sign of their writes is passed on, and nothing else."""

import pytest

from glance_geo.core import errors
from glance_geo.core.records import fields
from glance_geo.replication.pki import identity
from glance_geo.replication.pki.credentials import Credentials
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync.attestations import (
    MARK,
    Attestations,
    LatestWrite,
)
from glance_geo.replication.sync.claim_verification import ClaimVerifier

FIRST, SECOND = 'rennes.1-0123456789ab', 'rennes.2-0123456789ab'


@pytest.fixture(scope='module')
def make(tmp_path_factory):
    """Make what a site has signed, and knows of others."""
    folder = tmp_path_factory.mktemp('keys')
    identity.create_authority(folder / 'ca')

    def made(name, authority='ca'):
        if not (folder / authority).exists():
            identity.create_authority(folder / authority)
        keys = folder / f'{name}-{authority}'
        if not keys.exists():
            identity.create_node(
                folder / authority, keys, name, name, ['127.0.0.1']
            )
        credentials = Credentials(
            name, *(str(keys / f) for f in ('ca.crt', 'site.crt', 'site.key'))
        )
        found = Attestations(name)
        found.signer = lambda: credentials.signer
        return found

    return made


def told(source, own, mine, than):
    return list(source.frames(own, mine, than))


def test_p6_what_a_site_signed_goes_from_site_to_site(make):
    """As long as somebody lacks the writes."""
    rennes, nantes, paris = make('rennes'), make('nantes'), make('paris')
    mine = {FIRST: 5}
    for source, own, to in (
        (rennes, FIRST, nantes),
        (nantes, 'nantes.1-0123456789ab', paris),
    ):
        assert not told(source, own, mine, mine)
        (frame,) = told(source, own, mine, {FIRST: 4})
        to.take(frame)
        assert to.of('rennes') == LatestWrite(FIRST, 5)


def test_p6_what_a_site_signed_last_counts(make):
    rennes, paris = make('rennes'), make('paris')
    frames = {
        latest: rennes.own(LatestWrite(*latest))
        for latest in ((FIRST, 5), (FIRST, 7), (SECOND, 6))
    }
    for latest in ((FIRST, 5), (FIRST, 7), (FIRST, 5), (SECOND, 6)):
        paris.take(frames[latest])
    paris.take(frames[FIRST, 7])
    assert paris.of('rennes') == LatestWrite(SECOND, 6)


def test_p7_what_another_authority_certified_is_not_taken(make):
    paris = make('paris')
    paris.take(make('rennes', 'other').own(LatestWrite(FIRST, 5)))
    assert paris.of('rennes') is None


def test_p7_a_site_takes_nothing_of_itself(make):
    """Its data may have been put back since."""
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
def test_p7_what_is_malformed_ends_the_exchange(make, found):
    with pytest.raises(errors.PeerMisbehaved):
        make('paris').take(MARK + framing.pack(found))


def test_p7_nobody_has_another_check_signatures_without_end(make):
    testimony = ClaimVerifier(
        'nantes', 'paris', {}, lambda site: None, make('paris')
    )
    frame = MARK + framing.pack([FIRST, 5, b'', b''])
    for _ in range(fields.SITES_MAXIMUM):
        assert testimony.consume_attestation(frame)
    with pytest.raises(errors.PeerMisbehaved):
        testimony.consume_attestation(frame)


@pytest.mark.parametrize(
    'claim, is_believed',
    [
        ({SECOND: 6}, True),
        ({SECOND: 7}, False),
        # It has left that name.
        ({FIRST: 99}, True),
        ({'rennes.': 1}, True),
        ({'rennes.': 2}, False),
        ({'rennes.3-0123456789ab': 1}, False),
    ],
)
def test_p4_what_was_signed_needs_no_question(make, claim, is_believed):
    paris, asked = make('paris'), []
    paris.take(make('rennes').own(LatestWrite(SECOND, 6)))
    testimony = ClaimVerifier('nantes', 'paris', {}, asked.append, paris)
    testimony.verified_vector(claim)
    assert asked == ([] if is_believed else ['rennes'])
