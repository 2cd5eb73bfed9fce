# SPDX-License-Identifier: Apache-2.0
"""Both audit methods: by record (shared backends), and by Merkle ranges."""

import pytest

from glance_geo.core import errors
from glance_geo.replication.rpc.messages import RangesRequest
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.peer_sync import PeerMaintenance

_honest = anti_entropy.answer_ranges
BY_RECORD, BY_RANGES = 'by record', 'by ranges'


def by_ranges(log, peer, digest_cache=None):
    """Audit a site against a peer by ranges, like ``anti_entropy.audit``.

    :param digest_cache: the site's digest cache; None creates a new one
    """
    audit = anti_entropy.RangeAudit(
        log, peer, digest_cache or DigestCache(log)
    )
    while audit.step():
        pass
    return audit.done


def compare(log, peer, digest_cache):
    """Audit a site against a peer, by ranges if it has digests.

    :param digest_cache: the site's cache; None compares by record
    """
    if digest_cache is None:
        return anti_entropy.audit(log, peer)
    audit = anti_entropy.RangeAudit(log, peer, digest_cache)
    while audit.step():
        pass
    return audit.done


def maintenance(records, peer, digests=None, clock=None):
    """Return the periodic work of a site with a peer.

    :param digests: the site's digest cache; None compares by record, as with a
        shared backend
    """
    work = PeerMaintenance(
        clock or SystemClock(),
        records,
        peer,
        DigestCache(records) if digests is None else digests,
        lambda site: None,
        60.0,
        3600.0,
    )
    if digests is None:
        work._begin = lambda: anti_entropy.FullScanAudit(records, peer)
    return work


def digests_of(store):
    """Return a new digest cache of a site's current records."""
    digest_cache = DigestCache(store)
    digest_cache.prepare()
    return digest_cache


def cached_digests(store):
    """Return a site's incrementally updated digest cache, as in an agent."""
    if not hasattr(store, 'kept_digests'):
        store.kept_digests = DigestCache(store)
    store.kept_digests.prepare()
    return store.kept_digests


def ranges_response(digest_cache, sums):
    """Return the ranges response of a site with this digest cache."""
    return _honest(digest_cache, RangesRequest(sums)).ranges


@pytest.fixture(params=[BY_RECORD, BY_RANGES])
def each_way(request, monkeypatch):
    """Run the test with each method behind ``anti_entropy.audit``.

    Digests are refreshed for each request.
    """
    if request.param == BY_RECORD:
        return request.param

    def answer(digest_cache, document):
        digest_cache.prepare(rescan=True)
        return _honest(digest_cache, document)

    monkeypatch.setattr(anti_entropy, 'answer_ranges', answer)
    monkeypatch.setattr(anti_entropy, 'audit', by_ranges)
    return request.param


def audit_over_flaky_link(upkeep, link, rng, most):
    """Finish an audit over a link that keeps failing; count the failures.

    :param most: exclusive upper bound of the calls before each failure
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
