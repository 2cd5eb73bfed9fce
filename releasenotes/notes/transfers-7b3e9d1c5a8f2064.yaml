---
features:
  - |
    Sites that fetch an image at the same time give it to each other: its origin
    sends each part about once, and not once for each of them. Parts come from
    several nodes at once, over as many connections as pay.
  - |
    A read that has begun waits for a link, or for a site that has the rest of
    the image, for ``read_stall_timeout`` (30 seconds) before it breaks off.
  - |
    The first bytes of an image that is not here yet come after one round trip
    over a connection that is kept, and not after four megabytes.
  - |
    What agents send is paced by BBR where the kernel lets them.
    ``glance-geo status -f json`` has the ``congestion_control`` in use.
