# SPDX-License-Identifier: Apache-2.0
"""The public key infrastructure with which nodes authenticate each other (P7).

- ``identity``: creates the certificate authority (CA) and node certificates
- ``issued``: the CA's list of issued certificates
- ``tokens``: invitation tokens for new sites
- ``credentials``: loads and reloads a node's certificate, key and trusted CAs
- ``certificates``: reads the node identity from a certificate
- ``signing``: signs and verifies messages with node keys
- ``tls_errors``: translates TLS errors into advice for operators
"""
