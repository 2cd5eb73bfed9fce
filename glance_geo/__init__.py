# SPDX-License-Identifier: Apache-2.0
"""Geo-distributed image service behind an unmodified OpenStack Glance.

- ``plugins``: what Glance loads; ``cmd``: what operators call; ``assembly``
  puts the parts together, as ``conf`` says
- ``operations``: what may be asked of a site; ``rest``: the same by HTTP
- ``db``: image metadata; ``store``: image bits; ``replication``: the agent
- ``core``: what is pure; ``disk``: what all do on disks
- ``logs``, ``forks``: what our log says, and what each process makes anew
"""

from glance_geo import logs

logs.install()
