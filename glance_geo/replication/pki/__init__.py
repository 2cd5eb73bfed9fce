# SPDX-License-Identifier: Apache-2.0
"""Who a node is, and how others know (P7).

- ``identity``, ``issued``: the authority's side; ``tokens`` invite a site
- ``credentials``: what a node shows; ``certificates``: what others show;
  ``handshakes``: what an error of TLS means; ``signing``: what a node signs
"""
