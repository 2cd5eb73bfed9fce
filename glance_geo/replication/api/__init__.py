# SPDX-License-Identifier: Apache-2.0
"""The agent's request handlers, for peers and for local processes.

- ``peer_server``: authorizes and dispatches requests from other nodes
- ``record_handlers``, ``block_server``: serve records and image data
- ``local_server``: handles requests from glance-api and commands on this node
- ``listeners``: binds the sockets and starts the servers
- ``work_timer``: times a streamed response, and decides when to flush it
"""
