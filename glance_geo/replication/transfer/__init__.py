# SPDX-License-Identifier: Apache-2.0
"""Chunks from node to node.

- ``fetcher``: brings what is missing into the chunk store; ``whole``: whole
  images; ``transfer``: one image on its way; ``waiting``: who waits for it;
  ``streams``: asks others for what is to come from them; ``causes``: why it
  does not; ``arrivals``: stores what comes
- ``ahead``: what is fetched before a reader waits for it
- ``bases``: what is here and like an image that comes
- ``opening``: the first answer of a read; ``tables``: which chunks are where
  in a manifest
- ``passing``: for a read whose bytes can't be kept here; ``reads``: what those
  who read found here, and waited for
- ``members``: which chunks a manifest has, for whoever is asked for some;
  ``ledgers``: who was given what
- ``traffic``: all that moves between this node and other sites, each way a
  ``flow``; ``limited``: providers within its budget; ``measured``: providers
  that tell ``movements``, which counts what comes of each image; ``pauses``:
  what the operator has stopped
"""
