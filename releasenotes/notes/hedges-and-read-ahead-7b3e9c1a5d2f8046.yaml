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
other:
  - |
    Sites tell each other twice a minute how far a transfer is, and when it
    rests. ``glance-geo image show`` asks the site that fetches, as before.
  - |
    ``tools/bench wan`` also measures ranges, cuts, a crowd of which one is
    killed, a series of images, and memory: see ``--trials``.
