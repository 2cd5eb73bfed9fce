# SPDX-License-Identifier: Apache-2.0
"""The record store: replicated metadata records on top of a metadata backend.

- ``entries`` reads records, and ``record_store`` also writes and merges them.
- The store's components: ``replication_log`` (version vectors and paging),
  ``rollbacks`` (detection of a restored database), ``stability_rounds`` (the
  writes that all sites have), ``gc`` (tombstone garbage collection) and
  ``audit`` (anti-entropy and index checks).
- ``index_terms`` computes index entries, and ``index_check`` repairs them.
- ``writers``, ``sibling_writer`` and ``incarnations`` assign dots to writes.
  ``identity`` and ``fence`` prevent the reuse of a dot.
- ``new_database`` tells a new site from one whose disk is not mounted.
- ``damage_reports`` tells the agent of records that a process cannot decode.
- ``limits`` enforces size limits, and ``usage`` tracks per-project totals.
- ``lookups`` finds sites and moved images without an index query.
- ``local_state`` stores unreplicated documents, among them the
  ``node_registry`` (with leader election), the ``quarantine`` and the
  ``observed_clock``.
- ``change_feed`` polls for changes on backends without sequence numbers.
- ``signatures`` signs and verifies replicated records, and ``undo_log`` keeps
  the values that edge sites replace.
"""
