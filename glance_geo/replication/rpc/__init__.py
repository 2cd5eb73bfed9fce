# SPDX-License-Identifier: Apache-2.0
"""The protocol between agents, with its HTTP clients and server.

- ``messages``: the requests, responses and routes between agents
- ``local_messages``: the same for calls to the agent of the same node
- ``framing``: MessagePack, and compressed streams of records and chunks
- ``vector_cache``: sends version vectors as deltas
- ``peer_client``, ``node_clients``: send requests to other nodes
- ``local_client``: sends requests to the agent of the same node
- ``transport``, ``http_client``: the HTTP connections of these clients
- ``server``, ``connection``, ``wsgi``: the HTTP server
- ``fair_pool``: the server's threads, shared fairly between sites
- ``limits``: limits on the time and the connections that a client can use
"""
