# SPDX-License-Identifier: Apache-2.0
"""Readmit a retired site."""

from glance_geo.replication.cluster import membership
from tests.support import manual_sync

sites = manual_sync.sites  # a fixture


def readmit(sites, site='nantes', at='paris'):
    """Admit a retired site and renew its keys, so that it can bootstrap."""
    membership.admit(sites[at].records, site, at)
    sites[site].renew_keys()
