# SPDX-License-Identifier: Apache-2.0
"""A node's chunk store: content-addressed chunks in a local directory.

Chunks are appended to large files (packs) and located through a SQLite index.
A chunk's name is the hash of its data. A reference keeps the chunks of one
image from garbage collection. A deduplication domain is the scope within which
chunks are shared: one project, or all projects.

- Entry points: ``chunkstore``; ``null_store`` for a node without a chunk
  store; ``shared_state`` for the components that all operations use
- On disk: ``directory``, ``packs``, ``database``, ``schema``, ``index``,
  ``references``
- Writing: ``session``; ``open_packs`` lets small images share a pack
- Reading: ``view``; ``damaged`` quarantines unreadable chunks;
  ``decoded_blocks`` shares the decoding among concurrent readers
- Garbage collection: ``gc``, ``mark``, ``marks``, ``sweep``; ``compact``
  rewrites packs to free space
- Concurrency: ``locks`` serializes maintenance; ``epochs`` and ``readers``
  protect running uploads and downloads
- Verification and repair: ``consistency``, ``check``, ``scrub``, ``rebuild``
- Backup: ``pack_backup`` copies and restores packs; ``inventory`` lists the
  intact chunks in such copies
"""
