# SPDX-License-Identifier: Apache-2.0
"""The identifiers and data formats of IPFS.

- ``cids``: content identifiers, which name blocks
- ``unixfs``: files as trees of blocks
"""
