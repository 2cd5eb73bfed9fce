# SPDX-License-Identifier: Apache-2.0
"""Transfers image data between nodes, in blocks.

This package adds threads, network requests and storage to the algorithms in
``core.transfer``. A remote read passes through ``fetcher``, ``dispatcher``
(which asks ``core.transfer.schedule``), ``requester``, the other node's
``api.block_server``, and ``sink``.

- ``fetcher``: turns reads and pulls into demands for chunks
- ``dispatcher``: runs the requests of all downloads
- ``requester``: requests one block, and verifies the response
- ``sink``: stores received chunks, or keeps them in memory on a full store
- ``sources``: the nodes that may have an image
- ``manifest_index``: looks up the blocks of a manifest
- ``bases``: finds the local images that can serve as delta bases
- ``encoder``: encodes the blocks of one image, in a child process
- ``encodings``: starts the encoder, and finds its results
- ``block_cache``: keeps encoded blocks on disk
- ``local_image``: reads byte ranges of a stored image
- ``throttle``: bandwidth limits and paused transfers
- ``stats``: statistics and log messages of downloads and reads
"""
