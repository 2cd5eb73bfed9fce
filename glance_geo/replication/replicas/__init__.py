# SPDX-License-Identifier: Apache-2.0
"""What a node keeps: it follows the records of images, and placement.

- ``follower`` shows each holder the images that changed: ``chunks``, of the
  chunk store; ``pins`` and ``publishing``, of IPFS (``swarm``);
  ``own_stores``, of Glance's other stores, which ``materializing`` has filled;
  ``node_files``, which it has staged or cached
- ``pulling``, ``fitting``, ``attempts``: what placement wants here;
  ``filling``: the rest of what was read here
- ``coordinating``: which site sees to an image for all
- ``deciding``: which sites hold images that ask for copies; ``planned``: what
  is known of one of them; ``refusals``: who does not get it; ``strays``: there
  is no such image; ``allowing``: copies that were too many before;
  ``staging``: which come before somebody asks, and until when
- ``keeping``: whether there are as many good copies as there should be;
  ``missing``: what one image lacks
- ``releasing``, ``eviction``, ``collecting``, ``upkeep``: what frees space;
  ``shares``, what this site keeps of images that are spread; ``verifying``:
  reading what others are promised; ``scrubbing`` finds what is damaged
- ``departure``: handing on what is here before the site leaves, to its
  ``heirs``, of which it asks ``promises``; ``handing_on``: how far that is
- ``held``, ``counts``, ``telling``, ``underway``: how much is here, for all to
  know; ``gatherer``: many images in one record; ``watching``: how much is
  everywhere at this moment
- ``holders``, ``sources``, ``places``: where an image is otherwise
- ``deletions``: completes deletions that were interrupted
- ``events``: what changed of late
"""
