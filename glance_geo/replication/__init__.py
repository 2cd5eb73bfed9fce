# SPDX-License-Identifier: Apache-2.0
"""The agent: the only process of a node that communicates with other nodes.

- ``agent``: creates, starts and stops all components
- ``status``: builds parts of the agent's status report
- ``cluster``: site membership, peer discovery, liveness and leader election
- ``sync``: replication of metadata records between sites
- ``placement``: decides which sites store replicas of an image
- ``replicas``: creates, verifies and evicts the replicas on this node
- ``transfer``: downloads chunks from other nodes
- ``rpc``: HTTP servers and clients for peers and local processes
- ``pki``: certificates, keys and signatures
- ``monitoring``: metrics, health checks and the status page
- ``runtime``: background workers, thread pools and retry queues
"""
