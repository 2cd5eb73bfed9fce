# SPDX-License-Identifier: Apache-2.0
"""Both ways in which sites are audited: record by record, as the release
before does, and by ranges."""

import time

import pytest

from glance_geo.core import errors
from glance_geo.replication.sync import anti_entropy, merkle_ranges
from glance_geo.replication.sync.digest_cache import DigestCache

_honest = merkle_ranges.answer
BY_RECORD, BY_RANGES = 'by record', 'by ranges'


def by_ranges(log, peer, own=None):
    """Audit one site with another; like ``audit.audit``.

    :param own: what is known of its records; None: they are read
    """
    whole = merkle_ranges.RangeAudit(log, peer, own or DigestCache(log))
    while whole.step():
        pass
    assert whole._by_record is None, 'it was not audited by ranges'
    return whole.done


def compare(log, peer, own):
    """Audit one site with another by ranges if both have digests.

    :param own: what is known of its records; None: it is of the release
        before
    """
    if own is None:
        return anti_entropy.audit(log, peer)
    whole = merkle_ranges.RangeAudit(log, peer, own)
    while whole.step():
        pass
    return whole.done


def digests_of(store):
    """Return the digests of what a site has now."""
    own = DigestCache(store)
    own.prepare()
    return own


def kept(store):
    """Return the digests of a site as its agent keeps them: read once, and
    then followed."""
    if not hasattr(store, 'kept_digests'):
        store.kept_digests = DigestCache(store)
    store.kept_digests.prepare()
    return store.kept_digests


def told(own, sums):
    """Return what a site answers that has these digests."""
    return _honest(own, {'ranges': sums})['ranges']


@pytest.fixture(params=[BY_RECORD, BY_RANGES])
def each_way(request, monkeypatch):
    """Let ``audit.audit`` do it in one of the ways, with what is on the disks
    then."""
    if request.param == BY_RECORD:
        return request.param

    def answer(own, document):
        own.prepare(time.monotonic())
        return _honest(own, document)

    monkeypatch.setattr(merkle_ranges, 'answer', answer)
    monkeypatch.setattr(anti_entropy, 'audit', by_ranges)
    return request.param


def in_spite_of_cuts(upkeep, link, rng, most):
    """Audit until it is done over a link that breaks again and again; return
    how often it did.

    :param most: calls that a link lasts, less one
    """
    cuts = 0
    while True:
        link.left = rng.randrange(most)
        try:
            upkeep.audit()
            return cuts
        except errors.Unreachable:
            cuts += 1
            assert not upkeep.unfinished, 'it waits for the link'
            assert cuts < 500
