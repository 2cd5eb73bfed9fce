# SPDX-License-Identifier: Apache-2.0
"""The /v2/geo HTTP API, which runs in glance-api and exposes operations.

- ``middleware``: validates requests and dispatches them to the ``routes``
- ``calls``: the request object that handlers receive
- ``errors``: error responses
- ``policies``: authorization rules
- ``schemas``: helpers that build JSON schemas
- ``glance_images``: image access through Glance, with the caller's permissions
- ``sites``, ``images``, ``placement``, ``barriers``, ``transfers``,
  ``conflicts``: the request handlers
"""
