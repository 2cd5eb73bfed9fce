# SPDX-License-Identifier: Apache-2.0
"""Geo-distributed image service behind an unmodified OpenStack Glance.

- ``plugins``: what Glance loads; ``cmd``: what operators call; ``assembly``
  puts the parts together, as ``conf`` says
- ``operations``: what may be asked of a site; ``rest``: the same by HTTP
- ``db``: image metadata; ``store``: image bits; ``replication``: the agent
- ``core``: what is pure; ``disk``: what all do on disks
- ``logs``, ``forks``, ``green``: what our log says, what each process makes
  anew, and what eventlet needs
"""

from glance_geo import green, logs

logs.install()
green.hide_trio()
