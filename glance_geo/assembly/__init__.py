# SPDX-License-Identifier: Apache-2.0
"""The one place where concrete parts are chosen and put together.

- ``glance``: the data API in the place of Glance's; ``sql``: Glance's own,
  repeated safely; ``metadata``: what else opens records
- ``store_details``: our stores among those that Glance describes;
  ``property_quota``: computed properties do not count against Glance's quota
- ``stores``: the node's chunk store; ``bits``: what metadata says of the bits
  that may be at a node; ``adoption``: another store, to be taken over
- ``agent``, with its way to ``ipfs`` and to the site's ``own_stores``;
  ``local``: how the node's other processes find it
- ``rest``: what the HTTP API needs
"""
