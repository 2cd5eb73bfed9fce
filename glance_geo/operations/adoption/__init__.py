# SPDX-License-Identifier: Apache-2.0
"""Migrates the images of an existing Glance (``glance-geo store adopt``).

- ``copier``: copies metadata from Glance's database, and image data into the
  geo store
- ``cleanup``: deletes the old copies after verifying the new ones
- ``source_store``: finds images in the old store, and defines the results
- ``verification``: writes and reads image data, checking Glance's hashes

The image records are the only state. Each step can be interrupted, and resumes
when it is run again.
"""
