# SPDX-License-Identifier: Apache-2.0
"""Storage of images in an IPFS node (Kubo).

- ``writing``, ``reading``: upload and download an image as a verified file
- ``pins``: records in the IPFS node which images need each file
- ``node``: the operations on an IPFS node
- ``rpc``: the HTTP transport, and the only user of the client library
- ``kubo_config``: generates the configuration of a private IPFS network
"""
