---
fixes:
  - |
    A read of many gigabytes over a fast link fell to 3 MB a second once the
    agent was far ahead of the reader.
  - |
    A busy node, or one connection that hung, could make a third of an image
    cross a link twice. What is asked for twice now has a budget.
  - |
    On links of 100 Mbit/s, an updated image was at times sent in whole chunks
    instead of their differences.
  - |
    A link that became narrow in mid-transfer could hold a read up for minutes,
    although another site had the image. That site now takes over.
  - |
    Copies from other sites could take up to 3 MiB of what is kept for uploads,
    which is all of it on a disk that is nearly full.
other:
  - |
    Sites tell each other twice a minute how far a transfer is, and when it
    rests. ``glance-geo image show`` asks the site that fetches, as before.
  - |
    ``tools/bench wan`` also measures ranges, cuts, a crowd of which one is
    killed, a series of images, and memory: see ``--trials``.
