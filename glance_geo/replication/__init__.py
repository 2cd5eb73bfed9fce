# SPDX-License-Identifier: Apache-2.0
"""The agent: the one process of a node that talks to other nodes.

- ``agent`` starts and stops the parts: ``contacts``, whom it talks to;
  ``exchange``, of records; ``transfers``, of image bits; ``storage``, which
  keeps them
- ``status``: how it fares; ``monitoring``: the same for Prometheus, load
  balancers and browsers
- ``twins``: finds another agent that runs under this site's name
- ``nodes``: this node among those of its site; ``site_work``: what the one
  that leads does
- ``worker``: what is done again and again; ``worker_pool``: by threads that
  many share; ``work_queue``: things that are tried until they are done
- ``api``: what it answers; ``peers``: how it asks others; ``keys``: who they
  are
- ``sync``: records; ``transfer``: chunks; ``holding``: what is kept here
"""
