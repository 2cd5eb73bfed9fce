# SPDX-License-Identifier: Apache-2.0
"""The protocol between agents, and its clients.

- ``peer_client``, ``node_clients``: send requests to other nodes
- ``local``: requests from glance-api to the agent of the same node
- ``framing``, ``chunk_positions``, ``delta_frames``: wire formats
- ``vector_cache``: sends version vectors as deltas
- ``clock_skew``: measures the clock offset of a peer
- ``http_client``, ``transport``, ``connection_pool``: the HTTP client
- ``limits``, ``deadlines``, ``addresses``: limits on the time and the
  connections that a request can use
"""
