# SPDX-License-Identifier: Apache-2.0
"""Algorithms, data types and interfaces that are free of I/O.

No module in this package reads a clock, the network, a file or a configuration
option.

- ``records``: metadata documents that every site can write, and how they merge
- ``images``: chunking, manifests and locations
- ``replicas``: replica reports, and where an image is stored according to them
- ``placement``: which sites should store an image's data, within their
  capacity
- ``transfer``: scheduling of chunk transfers between nodes
- ``ipfs``: the identifiers and data formats of IPFS
- ``interfaces``: the interfaces between the layers
- ``backups``: the manifest of a node's backup
- ``decisions``: where an image is required or allowed, according to the
  records
- ``site_info``: the description that a site publishes about itself
- ``topology``: names and addresses of sites and nodes
- ``site_names``: the site name that belongs to a Keystone region
- ``overlay``: selection of gossip peers
- ``coordinates``: estimates of round-trip times between sites
- ``failure_detector``: when an unresponsive site is considered down
- ``rates``: estimates of transfer rates
- ``errors``: the package's exceptions
- ``user_messages``: error messages that are safe to show to API users
- ``status``: the status of an agent
- ``health``: health checks of an agent's status
- ``units``: formatting of sizes and times
- ``urls``: database URLs without their secrets
- ``progress_context``: progress reports from deeply nested calls
- ``sql_events``: the SQL database problems that are counted in metrics
- ``roles``: core and edge sites, and the credential that proves a role
"""
