# SPDX-License-Identifier: Apache-2.0
"""The ``openstack`` plugin for geo-distributed Glance.

- ``plugin``: what OpenStackClient loads
- ``commands``: the new commands; ``scope``: ``--os-scope`` on all of them, and
  on the stock image commands
- ``api``: requests to one site; ``errors``: what fails, and exit codes
- ``cells``: values in tables; ``terminal``: messages and progress
"""
