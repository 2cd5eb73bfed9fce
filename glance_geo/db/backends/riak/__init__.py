# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for a Riak KV cluster that spans all sites.

- ``backend``: the backend class
- ``nodes``: load balancing and failover between Riak nodes
- ``address``: URL parsing
- ``responses``: a fast parser for get and put responses
- ``terms``: the encoding of secondary indexes
- ``client_import``: imports the Riak client on current Python versions
"""
