# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for Redis: a single server, Sentinel or Cluster.

- ``backend``: the backend class
- ``scripts``: the Lua scripts; ``runner``: runs them on the current master
- ``layout``: the encoding of keys, entries and indexes
- ``address``: URL parsing and server discovery
- ``durability``: checks that the servers persist acknowledged writes
"""
