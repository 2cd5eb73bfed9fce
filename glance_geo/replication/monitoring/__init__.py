# SPDX-License-Identifier: Apache-2.0
"""What an agent shows to monitoring systems and to browsers.

- ``monitor`` puts the parts together
- ``probe``: the agent's status, taken once for all who ask; ``healthz``: the
  answer to load balancers; ``systemd``: readiness and the watchdog
- ``metrics`` answers Prometheus with the ``families``, whose ``samples`` are
  read from the status
- ``catalogue``: which images there are, which move, which have conflicts
- ``page``: the status page's application, whose files are in static/;
  ``board`` keeps what its watchers see up to date: the ``overview`` of sites,
  and the ``rows`` of images
"""
