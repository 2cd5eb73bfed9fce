# SPDX-License-Identifier: Apache-2.0
"""The record store: replicated metadata records on top of a metadata backend.

- ``record_store`` writes and merges records. Its base classes, from the top:
  ``gc`` (tombstone garbage collection), ``batches`` (paging),
  ``stability_rounds`` (writes that all sites have), ``restores`` (rollback
  detection), ``vectors`` (version vectors) and ``entries`` (reads).
- ``index_terms`` computes index entries, and ``index_check`` repairs them.
- ``writers``, ``sibling_writer`` and ``incarnations`` assign dots to writes.
  ``identity`` and ``fence`` prevent the reuse of a dot.
- ``limits`` enforces size limits, and ``usage`` caches per-project totals.
- ``local_state`` stores unreplicated documents, among them the
  ``node_registry`` (with leader election) and the ``quarantine``.
- ``change_feed`` polls for changes on backends without sequence numbers.
"""
