# SPDX-License-Identifier: Apache-2.0
"""What other programs load by name: the entry points of setup.cfg.

- ``config_source``: through which stock Glance loads us
- ``geo_store``, ``ipfs_store``: drivers of glance_store; ``signed_store``:
  what they have in common
- ``geo_api``: the filter for the paste pipeline of glance-api
"""
