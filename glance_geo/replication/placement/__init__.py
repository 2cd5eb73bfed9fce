# SPDX-License-Identifier: Apache-2.0
"""Cluster-wide placement: which sites store a replica of each image.

- ``controller``: chooses replica sets, using ``planner_input`` and the sites
  to avoid in ``exclusions``
- ``health``, ``under_replication``: detect images with too few replicas
- ``quota``: approves placements that exceeded a project's replica quota
  earlier
- ``prefetch``: orders and expires prefetch requests
- ``orphans``: clears placement records of images that do not exist
- ``drain``, ``handoff``, ``drain_progress``: copy a site's only replicas to
  other sites before the site is switched off
- ``home``: transfers the right to upload an image's data
"""
