# SPDX-License-Identifier: Apache-2.0
"""A placement coordinator without an agent."""

from glance_geo.replication.replicas.coordinator import Coordinator


def coordinator(site, log, syncs=None):
    """Return the coordinator of a single-node site.

    :param syncs: the other sites, with their reachability
    """
    return Coordinator(site, log, syncs or {}, lambda: True, lambda: None)
