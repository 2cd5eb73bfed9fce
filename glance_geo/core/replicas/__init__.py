# SPDX-License-Identifier: Apache-2.0
"""Replicas: the data of one image on one node, complete or partial.

- ``model``: the report that a node publishes about a replica
- ``lookup``: where an image is stored, according to the reports
- ``safety``: whether some nodes can supply all data of an image
- ``progress``: the state and progress of an image at a node and at a site
- ``plan``: the actions that bring a local replica into its desired state
- ``fetch_order``: the order and concurrency of background fetches
- ``eviction``: the data to evict under disk pressure, in order
- ``report_compaction``: compaction of reports into replica index pages
"""
