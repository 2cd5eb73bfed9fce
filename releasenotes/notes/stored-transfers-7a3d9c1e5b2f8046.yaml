---
features:
  - |
    Once a transfer exceeds 120 Mbit/s, nodes send chunks as they are stored instead
    of compressing them again. This needs less CPU time, but up to a third more
    bytes. Set ``[glance_geo] transfer_encoding = smallest`` on a link that is
    billed by volume.
  - |
    On links below 64 Mbit/s, an update of a compressed qcow2 image is transferred
    as deltas against a similar image of any format. The receiving site rebuilds
    the file bit for bit. ``glance-geo image show`` names the encoding of a
    transfer.
  - |
    A bandwidth limit now counts as the speed of the link, so a fast link with a
    low limit uses strong compression and deltas.
