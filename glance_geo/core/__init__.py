# SPDX-License-Identifier: Apache-2.0
"""Records, merging, manifests, placement: pure functions and words.

Nothing here reads a clock, a network, a file or an option.

- ``records``: metadata documents that every site may write, and merging them
- ``images``: what an image is made of, and where its bits are
- ``placement``: at which sites bits should be, and the room for them
- ``transfer``: how chunks come from node to node
- ``ipfs``: how IPFS names and keeps bytes
- ``interfaces``: where the layers meet
- ``backups``: what a backup of a node consists of
- ``copies``: who holds an image, as the nodes told; ``decisions``: who should,
  and may
- ``topology``: names of sites and nodes; ``overlay``: with which others a site
  exchanges; ``coordinates``: how far the rest are; ``silence``: when one of
  them counts as away
- ``errors`` as facts, and ``telling`` users of them; ``health``: what an
  agent's status means; ``units``: sizes and times for people
- ``headway``: how far long work has come
- ``sql_events``: the troubles with a database that are counted
"""
