# SPDX-License-Identifier: Apache-2.0
"""Questions and requests to a site: functions with typed answers.

They know no command line, option or page: whoever asks shows the answer.

- ``images``: where images are; ``trash``: giving a deleted one back
- ``conflicts``: what several sites changed at the same time; ``review``:
  records that were set aside
- ``sites``: which there are, releasing one, beginning one anew; ``written``:
  the writes of one that is not to be trusted
- ``joining``: inviting a new site, and being invited; ``departure``: leaving,
  with nothing lost
- ``transfers``: what moves between sites, and stopping it; ``staging``:
  having images at sites before somebody asks for them there; ``awaited``: how
  far they are
- ``placement``: where an image should be; ``pulls``: copies that come to this
  node, or go; ``links``: how far other sites are; ``barriers``: whether a
  change has arrived; ``events``: what changed of late
- ``nodes``: those of this site, and removing one
- ``certificates``, ``location_keys``: keys of sites, and changing them
- ``agents``: what this node's agent tells and does
- ``stores``: checking and mending the chunk store, by what ``listed_bits``
  finds in metadata
- ``adoption``: taking over the images of an existing Glance
- ``ipfs``, ``ipfs_setup``: the node of IPFS, and making one
- ``backups`` of a node; ``backup_coverage``: which images a backup can
  restore; ``restoring``: restoring a node from a backup
- ``bundles``: what another site lacks (``lacking``), in a folder that a person
  carries there; ``unbundling``: taking it in, with its ``bundled_bits``;
  ``bundle_files``: what it consists of; ``site_chunks``: a list of what a
  site has
- ``metadata``: to a file (``record_files``), and between engines;
  ``metadefs``: definitions from files; ``database``: Glance's own
"""
