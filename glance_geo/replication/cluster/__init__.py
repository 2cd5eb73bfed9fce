# SPDX-License-Identifier: Apache-2.0
"""Cluster membership: which sites and nodes exist, are trusted and are
running.

- ``membership``: the member sites, according to the site records
- ``trust``: which sites may connect
- ``retirement``: removes a site
- ``site_record``: the facts that a site publishes about itself
- ``record_cache``: avoids repeated reads of a shared backend
- ``peers``: the client, liveness and distance of each other site
- ``discovery``: adds and removes peers
- ``liveness``: direct and indirect probes
- ``distances``: estimated round-trip times to other sites
- ``leader``: the leader node of a site, and duplicate site names
- ``certificate_expiry``: reloads the certificate and warns before expiry
- ``timekeeper``: counts the time that irreversible expiries use
- ``peer_directory``: assembles one node's view of the cluster
- ``trashed_data``: finds the data of a deleted image at the member sites
- ``recovery``: reverts the changes of a compromised edge site
"""
