---
fixes:
  - |
    Two uploads to one queued image, begun at two sites at the same moment, could
    both be answered with 204, and the bits of one were lost. One of them gets 409
    now.
  - |
    A staged image is no longer overtaken by one that is due after it.
