# SPDX-License-Identifier: Apache-2.0
"""Builds the application's components from the configuration.

This is the only package that selects concrete implementations.

- ``glance``: replaces Glance's data API
- ``config_check``: lists all problems in a configuration
- ``sql``: wraps Glance's SQL data API with retries
- ``metadata``: opens record stores
- ``scratch_database``: opens a scratch namespace in the real database
- ``store_details``: adds the geo and IPFS stores to Glance's store discovery
- ``property_quota``: exempts computed properties from Glance's quota
- ``image_requests``: adapts the requests and responses of Glance's image API
- ``stores``: opens the chunk store and checks placement for reads and uploads
- ``image_data``: lists the image data that this node should have
- ``adoption``: opens another Glance store to import its images
- ``image_restore``: opens the node to restore single images from a backup
- ``agent``: builds the agent, with ``ipfs`` and ``site_local_stores``
- ``ceph``: prepares a Ceph pool for the copy of an image
- ``encoder``: runs the agent's block encoder as a child process
- ``local``: connects other processes to this node's agent
- ``rest``: builds the dependencies of the HTTP API
"""
