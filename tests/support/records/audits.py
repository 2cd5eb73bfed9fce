# SPDX-License-Identifier: Apache-2.0
"""Runs anti-entropy audits between record stores."""

from glance_geo.core import errors
from glance_geo.replication.rpc.messages import RangesRequest
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.peer_sync import PeerMaintenance


def audit(log, peer, digest_cache=None):
    """Audit a site against a peer, and return the result.

    :param digest_cache: the site's digest cache; None creates a new one
    """
    audit = anti_entropy.RangeAudit(
        log, peer, digest_cache or DigestCache(log)
    )
    while audit.step():
        pass
    return audit.done


def maintenance(records, peer, digests=None, clock=None):
    """Return the periodic work of a site with a peer.

    :param digests: the site's digest cache; None creates a new one
    """
    return PeerMaintenance(
        clock or SystemClock(),
        records,
        peer,
        DigestCache(records) if digests is None else digests,
        lambda site: None,
        60.0,
        3600.0,
    )


def digests_of(store):
    """Return a new digest cache of a site's current records."""
    digest_cache = DigestCache(store)
    digest_cache.prepare()
    return digest_cache


def ranges_response(digest_cache, sums):
    """Return the ranges response of a site with this digest cache."""
    return anti_entropy.answer_ranges(digest_cache, RangesRequest(sums)).ranges


def audit_over_flaky_link(periodic, link, rng, most):
    """Finish an audit over a link that keeps failing; count the failures.

    :param most: exclusive upper bound of the calls before each failure
    """
    cuts = 0
    while True:
        link.left = rng.randrange(most)
        try:
            periodic.audit()
            return cuts
        except errors.Unreachable:
            cuts += 1
            assert not periodic.unfinished, 'it waits for the link'
            assert cuts < 500
