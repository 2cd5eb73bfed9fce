# SPDX-License-Identifier: Apache-2.0
"""The functions of Glance's data API, by what they are about.

- ``images``, ``image_lists``, ``image_properties``, ``image_locations``,
  ``image_members``, ``image_usage``, ``image_cache``, ``tasks``
- ``image_access``: who may see and change an image; ``image_home``: at which
  site its bits are put; ``placing``: where they are to be; ``image_values``,
  ``location_changes``: what is stored; ``readings``: what of it was meant
- ``namespaces``, ``namespace_contents``, ``resource_types``: metadata
  definitions; ``namespace_access``: who may see them; ``namespace_rows`` and
  ``contents``: what they hold, read and changed
- ``base``: what they share; ``rows``: records as Glance sees them
- ``new_locations``, ``reach``: which locations are let in, and which other
  sites need; ``answers``: what users are told when a call fails
"""
