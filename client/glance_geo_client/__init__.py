# SPDX-License-Identifier: Apache-2.0
"""The ``openstack`` command plugin for geo-distributed Glance.

- ``plugin``: the entry point that OpenStackClient loads
- ``commands``: the commands that the plugin adds
- ``scope``: the ``--os-scope`` option, which selects the sites where an image
  command runs
- ``api``: the HTTP client for one site
- ``site_names``: the site name that belongs to a Keystone region
- ``errors``: exceptions and exit statuses
- ``cells``: formatting of table values
- ``terminal``: messages and progress bars
"""
