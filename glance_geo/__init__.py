# SPDX-License-Identifier: Apache-2.0
"""A geo-distributed image service that runs behind an unmodified OpenStack
Glance.

- ``plugins``: the entry points that Glance loads
- ``cmd``: the command-line tools for operators
- ``conf``: the configuration options
- ``assembly``: builds the components from the configuration
- ``operations``: the operations that users and operators can request at a site
- ``rest``: the HTTP API for those operations
- ``db``: storage of image metadata
- ``store``: storage of image data
- ``replication``: the agent, which replicates metadata and image data
- ``core``: algorithms, data types and interfaces, without I/O
- ``disk``: file system and SQLite utilities
- ``logs``: log sanitizing and suppression of repeated failures
- ``drivers``: the error message for a missing client library
- ``forks``: per-process state that is safe across forks
- ``green``: compatibility with eventlet
"""

from glance_geo import logs

logs.install()
