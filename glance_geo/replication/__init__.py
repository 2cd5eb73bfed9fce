# SPDX-License-Identifier: Apache-2.0
"""The agent: the only process of a node that communicates with other nodes.

- ``agent``: creates, starts and stops all components
- ``sync_service``, ``replica_service``, ``transfer_service``: assemble the
  components for metadata, replicas and downloads
- ``settings``: the values with which the operator configures an agent
- ``status``: builds parts of the agent's status report
- ``cluster``: site admission, peer discovery, liveness and leader election
- ``sync``: replication of metadata records between sites
- ``placement``: decides which sites store replicas of an image
- ``replicas``: creates, verifies and evicts the replicas on this node
- ``transfer``: downloads chunks from other nodes
- ``api``: HTTP servers for peers and local processes
- ``rpc``: the protocol between agents, and its clients
- ``pki``: certificates, keys and signatures
- ``monitoring``: metrics, health checks and the status page
- ``runtime``: the clock, periodic tasks, work queues and the thread pool
"""
