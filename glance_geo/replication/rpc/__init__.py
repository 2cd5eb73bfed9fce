# SPDX-License-Identifier: Apache-2.0
"""The protocol between agents, with its HTTP clients and server.

- ``framing``, ``chunk_positions``: wire formats
- ``vector_cache``: sends version vectors as deltas
- ``peer_client``, ``node_clients``: send requests to other nodes
- ``local_client``: sends requests to the agent of the same node
- ``http_client``, ``transport``, ``connection_pool``: the HTTP client
- ``server``, ``connection``, ``wsgi``: the HTTP server
- ``fair_pool``: the server's threads, shared fairly between sites
- ``limits``: limits on the time and the connections that a client can use
"""
