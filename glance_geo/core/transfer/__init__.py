# SPDX-License-Identifier: Apache-2.0
"""How an image's chunks come to a node: pure reckoning.

- ``schedule``: what is asked of whom next; ``wants``: what is to come, and for
  whom; ``provider``: what is known of those who may give it
- ``hedges``: what is asked for a second time, because it is late;
  ``stragglers``: what a much faster provider takes over; ``throughput``: how
  fast one is now
- ``pace``: how much at once, and over how many connections
- ``ledger``: the other side of it: whom a node gave what
- ``asked``: what a provider is asked, and tells
- ``parts``: places of chunks in a manifest, in few bytes
- ``budget``: who may move bytes now; ``rates``: how many a second, by the time
  of day; ``purpose``: what they move for
- ``movement``: how fast an image comes, and from whom
"""
