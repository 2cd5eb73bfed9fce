# SPDX-License-Identifier: Apache-2.0
"""Metadata in Riak KV: one cluster across sites, which takes every write.

- ``engine`` on ``nodes``; ``address``: the URL; ``answers``: what the cluster
  says, read for its values alone; ``terms``: the index
- ``client_import``: the client on a current Python
"""
