# SPDX-License-Identifier: Apache-2.0
"""Cluster membership: which sites and nodes exist, are trusted and are
running.

- ``admission``: which sites may connect
- ``certificate_expiry``: reloads the certificate and warns before expiry
- ``invitations``, ``retirement``: adding and removing a site
- ``discovery``, ``peer_directory``: finding and contacting other nodes
- ``membership``: the member sites, according to the site records
- ``peers``: the client, liveness and distance of each other site
- ``liveness``: direct and indirect probes
- ``distances``: estimated round-trip times to other sites
- ``leader``: the leader node of a site
- ``duplicate_identity``: detection of two agents with the same site name
- ``site_status``, ``site_keys``: the facts that a site publishes about itself
"""
