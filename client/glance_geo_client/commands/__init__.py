# SPDX-License-Identifier: Apache-2.0
"""The commands that the plugin adds to ``openstack image``.

- ``sites``, ``replicas``, ``placement``, ``conflicts``, ``trash``,
  ``transfers``: the commands, grouped by subject
- ``base``: their base classes
"""
