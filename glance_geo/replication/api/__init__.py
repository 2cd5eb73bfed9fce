# SPDX-License-Identifier: Apache-2.0
"""The agent's HTTP servers, for peers and for local processes.

- ``peer_server``, ``chunk_handlers``: handle requests from other nodes
- ``local_actions``: handles requests from commands on this node
- ``messages``: validates requests and builds responses
- ``delta_encoder``: sends chunks as deltas
- ``listeners``: binds the sockets and starts the servers
- ``http_server``, ``connection``, ``wsgi_call``: the HTTP server
- ``send_buffer``, ``throttled_response``: control the rate of responses
- ``connection_limiter``: limits the connections of each address and site
- ``fair_pool``: thread pools that are shared fairly between sites
- ``rejection_counters``: count and log rejected connections and requests
"""
