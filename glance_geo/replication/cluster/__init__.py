# SPDX-License-Identifier: Apache-2.0
"""How a node asks others, and processes their own agent.

- ``client`` of another site's agent; ``nodes``: of one node's;
  ``exchanges``: how both ask; ``wire``: frames of the protocol, both ends;
  ``told``: vectors by what changed; ``places``: of chunks;
  ``differences``: of chunks, put together again; ``links``,
  ``kept_connections``: connections; ``patience``, ``limits``: how long and how
  much; ``addresses``: who is one host; ``clocks``: whose is wrong
- ``local``: between glance-api and the agent of one node
- ``expiry``: which certificates end
"""
