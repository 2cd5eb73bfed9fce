# SPDX-License-Identifier: Apache-2.0
"""Parts of an agent that see to images, without the agent."""

from glance_geo.replication.placement.coordinator import Coordinator


def coordinator(site, log, syncs=None):
    """Return that of a site's only node.

    :param syncs: other sites, as far as they are reachable
    """
    return Coordinator(site, log, syncs or {}, lambda: True, lambda: None)
