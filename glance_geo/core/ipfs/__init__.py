# SPDX-License-Identifier: Apache-2.0
"""The identifiers and data formats of IPFS.

- ``cids``: content identifiers, which name blocks
- ``unixfs``: files and directories as trees of blocks
- ``car``: archives that carry many blocks in one stream
"""
