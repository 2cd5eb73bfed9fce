# SPDX-License-Identifier: Apache-2.0
"""Algorithms that schedule the download of an image's chunks from other nodes.

The modules perform no I/O, and callers pass in the current time. A provider is
a node from which chunks can be downloaded.

- ``schedule``: which chunks to request from which provider next
- ``demand``: the chunks that readers and background transfers still need
- ``provider``: what is known about each provider of an image
- ``arrivals``: which requests are late, and the budget for repeating them
- ``concurrency``: request size and number of connections per provider
- ``encoding``: whether chunks are sent as stored, recompressed or as deltas
- ``delta_frames``: encodes and decodes chunks as deltas against other images
- ``seeding_log``: the sender's record of which node received which chunks
- ``requests``: chunk requests, and the information in their responses
- ``bitmaps``: compact sets of chunk positions in a manifest
- ``token_bucket``: sharing bandwidth limits between transfers
- ``rates``: bandwidth limits that depend on the time of day
- ``priority``: the priority classes of transfers
- ``stats``: the size, rate and sources of an image's download
"""
