---
critical:
  - |
    With Glance 30 under uWSGI (33 is not affected; 31 and 32 were not tried),
    an upload with chunked transfer encoding and no announced size
    could be cut off after its first few MiB, and the image became active all
    the same. That happened with chunks of 4 MiB, as Cinder sends them, and with
    chunks of odd sizes. Compare the size of images that were uploaded that way
    with their sources, and upload those again that are too short.
fixes:
  - |
    The agent starts with Glance 30, and ``-f json`` and ``-f value`` work with
    the cliff of Debian 13.
