# SPDX-License-Identifier: Apache-2.0
"""Reads Glance's own SQL tables as metadata records.

- ``source``: access to the tables
- ``row_fields``: converts SQL rows to record fields
- ``records``: the record store of a site that keeps its images in these tables
- ``extra_fields``: stores the fields for which Glance has no column
- ``placement``: applies the placement rules to Glance's writes
- ``bounds``: limits on the filters and sort keys of an image list
"""
