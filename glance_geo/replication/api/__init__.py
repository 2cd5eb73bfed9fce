# SPDX-License-Identifier: Apache-2.0
"""The agent's HTTP servers, for peers and for local processes.

- ``peer_server``, ``chunk_handlers``: handle requests from other nodes
- ``local_server``: handles requests from glance-api and commands on this node
- ``messages``: validates requests and builds responses
- ``delta_encoder``: sends chunks as deltas
- ``throttled_response``: applies bandwidth limits to responses
- ``listeners``: binds the sockets and starts the servers
"""
