# SPDX-License-Identifier: Apache-2.0
"""The HTTP API /v2/geo, in glance-api: it renders operations as JSON.

- ``middleware`` takes requests, and finds each among the ``routes``; ``calls``
  is what a handler gets, and ``refusals``, what it may answer instead
- ``policies``: who may ask what; ``schemas``: what JSON schemas are made of
- ``glance_images``: Glance itself says which images a caller may see
- handlers: ``sites``, ``images``, ``placement``, ``barriers``, ``transfers``,
  ``conflicts`` and the trash, ``events``
"""
