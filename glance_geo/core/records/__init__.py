# SPDX-License-Identifier: Apache-2.0
"""Records: metadata documents that every site may write, and how they are
merged.

- ``record``: the data structure and its merge, a CRDT
- ``resolution``: selects one of several concurrent values, and finds conflicts
- ``collisions``: resolves independent creations of the same key
- ``codec``: the binary format of records
- ``clock``: the hybrid logical clock that timestamps writes
- ``vectors``: version vectors of sites
- ``pages``: the pages in which one site sends records to another
- ``digests``, ``digest_tree``: hashes for anti-entropy
- ``stability_rounds``: finds the writes that every site has applied
- ``families``: groups of fields with a common prefix, such as tags
- ``image_fields``: converts between image records and Glance's columns
- ``site_properties``: image properties that are local to one site
- ``fields``, ``validation``: the schema of records and of peer messages
- ``limits``: size limits for user metadata
- ``replica_index``: the pages that list the complete replicas of a node
- ``deletion_markers``, ``field_gc``: garbage collection of tombstones
- ``sibling_pruning``: shrinks records that grew too large by merging
- ``lifetimes``: expiry of tasks
- ``observed_time``: the time base of irreversible expiries
- ``quarantine``: records that are kept for an operator to inspect
- ``revert``: reverts the writes of an untrusted site
- ``trash``: decides which deleted images are in the trash
- ``authority``: the changes that an edge site may make
- ``access``: whether a change of placement allows more sites
- ``uploads``: keeps the first upload of an image, and saves a second one
- ``versions``: computes a record from its signed versions
- ``reused_dots``: recovers different writes that have the same dot
"""
