# SPDX-License-Identifier: Apache-2.0
"""Interfaces through which the layers of the package use each other.

- ``backend``: the key-value store that holds metadata
- ``backend_state``: the values that reveal a restored metadata backend
- ``records``: the replicated metadata records of a site
- ``chunks``: the chunk store of a node
- ``sources``: providers of chunks that are missing locally
- ``pins``: files that are pinned in an IPFS node
- ``nodes``: the nodes of a site and their leader election
- ``agent``: requests from the other processes of a node to its agent
- ``progress``: progress reports of long operations
- ``keys``: the keys that sign and verify records
"""
