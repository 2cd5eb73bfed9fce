# SPDX-License-Identifier: Apache-2.0
"""Replication of metadata records between sites.

- ``gossip``, ``peer_sync``, ``notifications``: with which peers to sync, and
  when
- ``pull``, ``paging``, ``ingest``: fetching, validating and merging records
- ``claim_verification``, ``attestations``: verifying claims about a third
  site's writes
- ``change_feed``: writes by other nodes of this site
- ``peer_maintenance``: schedules stability rounds and anti-entropy
- ``anti_entropy``, ``merkle_ranges``, ``digest_cache``: finding and repairing
  differences
- ``index_check``: consistency of the local search index
- ``bootstrap``: initializing a site from another site
- ``leader_tasks``: the periodic work of a site's leader node
- ``stability_rounds``: finding the writes that every site has applied
- ``tombstone_gc``, ``record_compaction``: metadata garbage collection
"""
