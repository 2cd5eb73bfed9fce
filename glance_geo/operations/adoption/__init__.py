# SPDX-License-Identifier: Apache-2.0
"""Taking over the images of an existing Glance: ``glance-geo store adopt``.

- ``copying``: metadata from its database, and bits into the geo store
- ``deleting``: the old copies, once the new ones are proven
- ``old_copies``: what records say of the old store, and what is reported
- ``verified``: writing and reading bits against an image's hashes

There is no state beside the images' records: each step can be killed, and is
continued by running it again.
"""
