# SPDX-License-Identifier: Apache-2.0
"""The error of a download that no source could serve (P9)."""

from types import SimpleNamespace

import pytest

from glance_geo.core import errors
from glance_geo.core.transfer.schedule import SourceRank
from glance_geo.replication.transfer import sources


def error_of(**causes):
    candidates = [
        sources.Candidate(
            site, SimpleNamespace(label=f'site {site}'), SourceRank.COMPLETE
        )
        for site in causes
    ]
    return sources.unavailable_error('i', 1, candidates, causes)


@pytest.mark.parametrize(
    ('other_cause', 'is_paused'), [(None, True), (errors.Unreachable(), False)]
)
def test_p9_a_pause_does_not_hide_a_failing_replica(other_cause, is_paused):
    error = error_of(paris=errors.TransferPaused(), nantes=other_cause)
    assert error.is_paused is is_paused


def test_the_message_for_users_does_not_list_500_sites():
    causes = {f's{n}': errors.TransferPaused('x') for n in range(500)}
    message = error_of(**causes).plain
    assert 'paused' in message and '495 more' in message and len(message) < 400


def test_the_message_for_operators_names_every_source():
    error = error_of(
        paris=errors.Unreachable('site paris (::1): cut off'),
        brest=errors.PeerMisbehaved('a frame of 9 bytes'),
        lyon=None,
    )
    assert str(error).endswith(
        'site paris (::1): cut off; site brest: a frame of 9 bytes; '
        'site lyon does not have the chunks'
    )
