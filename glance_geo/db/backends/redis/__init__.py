# SPDX-License-Identifier: Apache-2.0
"""Metadata in Redis: one server, Sentinel, or Cluster.

- ``engine`` has ``runner`` run ``scripts`` on the server; ``layout``: its keys
- ``address``: URLs, and the servers behind them; ``durability``: whether these
  keep what they acknowledge
"""
