# SPDX-License-Identifier: Apache-2.0
"""Image bits at a node: the chunk store, and IPFS.

- ``upload``: a stream becomes chunks, a manifest and a reference
- ``download``: a range of a manifest becomes verified bytes
- ``chunks``: the chunk store; ``ipfs``: images in a node of IPFS
- ``body``: blocks and hashes of what is uploaded
"""
