# SPDX-License-Identifier: Apache-2.0
"""The chunk store of a node: chunks under their names, in a folder.

- ``chunkstore``: the store as others see it; ``absent``: in its place where a
  node has none; ``opened``: what all work on it shares;
  ``locks``: who does
- ``session`` writes into ``packs``, ``index`` and ``references``, and goes on
  with ``roomy`` packs; ``view`` reads one image; ``damaged``: what it can't
- ``collect`` removes what is not ``needed``: ``sweep``, with ``marks``, and
  ``epochs``, which protect what writers rely on; ``compact`` writes packs anew
- ``folder``, ``schema``, ``database``: what it looks like on the disk;
  ``compression``: how a chunk does
- ``agreement``, ``check``, ``rebuild``: index and packs held against each
  other, and made anew; ``scrub`` reads all, slowly, for what the disk lost
- ``saved``: packs in a backup, and back from there; ``inventory``: the intact
  chunks in such packs
- ``readers``: locks that protect running downloads from garbage collection
"""
