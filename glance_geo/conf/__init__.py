# SPDX-License-Identifier: Apache-2.0
"""Configuration options, their validation, and the values derived from them.

- ``options``: site identity and metadata backend
- ``agent_options``, ``limit_options``, ``placement_options``,
  ``store_options``, ``transfer_options``: the options of each component
- ``references``: finds options that name an unknown site or zone
- ``location_keys``: the file of keys that sign image locations
- ``installation``: version checks for Python, Glance and the libraries
- ``registration``: registers the options with oslo.config
- ``sample``: lists the options for oslo-config-generator
- ``parsing``: inspects a parsed configuration
- ``startup``: exits with a one-line error if a process cannot start
- ``glance_directories``: Glance's staging and cache directories
"""
