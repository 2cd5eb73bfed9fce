# SPDX-License-Identifier: Apache-2.0
"""The agent's HTTP servers and clients, for peers and for local processes.

- ``peer_server``, ``chunk_handlers``: handle requests from other nodes
- ``peer_client``, ``node_clients``: send requests to other nodes
- ``local``, ``local_actions``: requests from glance-api and commands
- ``framing``, ``messages``, ``chunk_positions``: wire formats and validation
- ``delta_encoder``, ``delta_frames``: send chunks as deltas
- ``vector_cache``: sends version vectors as deltas
- ``clock_skew``: measures the clock offset of a peer
- ``listeners``: binds the sockets and starts the servers
- ``http_server``, ``connection``, ``wsgi_call``: the HTTP server
- ``send_buffer``, ``throttled_response``: control the rate of responses
- ``http_client``, ``transport``, ``connection_pool``: the HTTP client
- ``limits``, ``deadlines``, ``connection_limiter``, ``addresses``: limit the
  time and the connections that a client can use
- ``fair_pool``: thread pools that are shared fairly between sites
- ``rejection_counters``: count and log rejected connections and requests
"""
