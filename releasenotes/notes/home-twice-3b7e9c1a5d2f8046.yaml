---
fixes:
  - |
    Two uploads to one queued image, begun at two sites at the same moment, could
    both be answered with 204, and the bits of one were lost. One of them gets 409
    now. Adding a location to a queued image asks its home too, as an upload does;
    it is refused with 400 while the home is cut off.
  - |
    A staged image is no longer overtaken by one that is due after it.
