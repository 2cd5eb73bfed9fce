# SPDX-License-Identifier: Apache-2.0
"""What sites take back of one that was retired."""

from glance_geo.replication.cluster import membership
from tests.support import meeting

sites = meeting.sites  # a fixture


def taken_back(sites, site='nantes', at='paris'):
    """What an operator does before a site begins anew."""
    membership.admit(sites[at].records, site, at)
    sites[site].renew_keys()
