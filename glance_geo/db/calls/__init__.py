# SPDX-License-Identifier: Apache-2.0
"""The functions of Glance's data API, grouped by resource.

- ``images``, ``image_lists``, ``image_properties``, ``image_locations``,
  ``image_members``, ``image_usage``, ``image_cache``, ``tasks``: the functions
  for images and tasks
- ``image_access``: permission checks for images
- ``image_lookup``: waits for an image that was just created at another site
- ``image_home``: restricts the upload of an image to its home site
- ``placement``: placement validation and default placements
- ``image_values``: validation and conversion of image attributes
- ``baselines``: the three-way merge that prevents lost updates
- ``location_changes``: field changes that add, update and remove locations
- ``new_locations``: verification of locations before they are stored
- ``location_scope``: protects the locations that other sites depend on
- ``namespaces``, ``namespace_contents``, ``resource_types``: the functions for
  metadata definitions
- ``namespace_access``, ``namespace_rows``, ``contents``: permission checks,
  row conversion and updates for namespaces
- ``base``: the common base class
- ``rows``: converts image records to the rows that Glance expects
- ``error_mapping``: converts internal errors to HTTP errors
"""
