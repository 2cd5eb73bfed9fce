# SPDX-License-Identifier: Apache-2.0
"""Transfer image chunks between nodes.

This package adds threads, network requests and storage to the scheduling
algorithms of the core package. A provider is a node from which chunks can be
downloaded.

- ``fetcher``: the entry point; downloads chunks into the store or into memory
- ``download``: the state of each image's download, and its running requests
- ``sources``: requests to providers, and verification of their responses
- ``writer``: stores received chunks in batches
- ``manifest_index``: looks up chunks by position or by byte offset
- ``delta``: finds similar local images for delta compression
- ``local_image``: reads byte ranges of those images
- ``seeder``: a sender's state about the images that peers download
- ``throttle``: bandwidth limits and paused transfers
- ``stats``: statistics and log messages of downloads and reads
"""
