# SPDX-License-Identifier: Apache-2.0
"""Console commands.

- ``main``: ``glance-geo``; ``agent``: ``glance-geo-agent``; ``entry``: where
  both begin
- ``authority``, ``sites``, ``joining``, ``departure``, ``nodes``, ``keys``,
  ``location_keys``, ``agent_status``, ``check``, ``images``, ``staging``,
  ``transfers``, ``store``, ``ipfs``, ``conflicts``, ``review``, ``trash``,
  ``metadata``, ``backup``, ``bundle``, ``metadefs``, ``database``: the
  commands, by what they are about
- ``adoption``: taking over an existing Glance
- ``configuration``: reading glance-api.conf; ``output``, ``bars``,
  ``watching``, ``console``: how commands answer
- ``pulls``: copies of this node; ``links``: how far behind other sites are
"""
