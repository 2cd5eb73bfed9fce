# SPDX-License-Identifier: Apache-2.0
"""Configuration: every option, its checks, and what follows from it.

- ``options``: a site's; ``agent_options``, ``server_options``,
  ``limit_options``, ``placement_options``, ``store_options``,
  ``transfer_options``: those of its parts
- ``references``: options that name an unknown site or zone
- ``location_keys``: the file with the keys that sign locations
- ``installation``: whether Python, Glance and the libraries can serve
- ``registration``: with oslo.config; ``sample``: for its generator
- ``reading``, ``starting``: what a reading of the files said, and how a
  process ends that can't serve; ``glance_folders``: of files that are Glance's
"""
