# SPDX-License-Identifier: Apache-2.0
"""The public key infrastructure with which nodes authenticate each other (P7).

- ``ca``: the certificate authority (CA), which issues node certificates
- ``backup_reminder``: tells the agent that the CA has no backup
- ``certificates``: reads the node identity from a certificate
- ``tls``: loads a node's credentials, and explains handshake errors
- ``signing``: signs and verifies messages with node keys
- ``record_keys``: signs and verifies metadata records
"""
