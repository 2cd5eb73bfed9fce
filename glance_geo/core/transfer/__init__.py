# SPDX-License-Identifier: Apache-2.0
"""The algorithms of image data transfers between nodes.

The modules perform no I/O, and callers pass in the current time.

- ``blocks``: the unit of transfer, and its numbering
- ``schedule``: which block to request from which source next
- ``swarm``: a sender's record of which node has received which block
- ``encoded_blocks``: compresses a block, as a delta if there is a base
- ``silence``: for how long a source has sent nothing
- ``token_bucket``: sharing bandwidth limits between transfers
- ``rates``: bandwidth limits that depend on the time of day
- ``priority``: the priority classes of transfers
- ``stats``: the size, rate and sources of an image's download
"""
