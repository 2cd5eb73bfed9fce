# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for a Riak KV cluster that spans all sites.

- ``backend``: the backend class
- ``nodes``: load balancing and failover between Riak nodes
- ``address``: URL parsing
- ``security``: TLS settings, credentials, and the fixes for security errors
- ``connection``: connections with STARTTLS and a login
- ``startup``: checks the cluster when the backend is opened
- ``settings``: recognizes settings that cannot work
- ``responses``: a fast parser for get and put responses
- ``terms``: the encoding of secondary indexes
- ``client_import``: imports the Riak client on current Python versions
- ``protobuf_import``: runs the Riak client on current protobuf versions
"""
