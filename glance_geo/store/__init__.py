# SPDX-License-Identifier: Apache-2.0
"""Storage of image data on a node, in the local chunk store or in IPFS.

- ``upload``: splits a stream into chunks, and stores them with a manifest
- ``download``: reads a byte range of an image and verifies each chunk
- ``stall_limit``: limits the downloads that wait for a dead link
- ``body``: reads an upload in blocks and computes Glance's checksums
- ``chunks``: the deduplicating chunk store on the local disk
- ``ipfs``: images in an IPFS node
"""
