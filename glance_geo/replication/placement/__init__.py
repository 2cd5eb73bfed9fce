# SPDX-License-Identifier: Apache-2.0
"""Cluster-wide placement: which sites store a replica of each image.

- ``controller``: the reconcile loop that writes the placement records
- ``monitor``: finds the images that are unavailable or under-replicated
- ``under_replication``: compares an image's healthy replicas with its policy
- ``drain``: copies a site's only replicas to other sites before the site is
  switched off
- ``home``: transfers the right to upload an image's data
"""
