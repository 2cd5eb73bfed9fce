# SPDX-License-Identifier: Apache-2.0
"""Migration of metadata from one database to another.

- ``sources``: opens the source of a migration
- ``copy``: copies the records and verifies the result
- ``read_only``: opens a metadata backend without writing to it
- ``metadef_files``: loads the metadata definition files that Glance ships
"""
