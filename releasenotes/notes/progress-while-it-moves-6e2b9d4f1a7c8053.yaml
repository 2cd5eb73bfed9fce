---
features:
  - |
    ``glance-geo image show`` tells at every site what comes to each node at this
    moment: bytes that moved, who gives them and how fast, and when all is there. With
    ``--watch`` it goes on until the image is whole wherever it is wanted. A site of
    several nodes has a line for each.
  - |
    New metrics: ``glance_geo_read_chunks_total``, ``glance_geo_read_waits_total``,
    ``glance_geo_read_wait_seconds_total`` and ``glance_geo_reads_waiting`` tell what
    readers found at a node and how long they waited for the rest;
    ``glance_geo_transfer_failures_total`` what sites did not give.
fixes:
  - |
    A read that fails again and again has one line in the log of glance-api for each
    cause, and a guest that reads a little now and then has few in the agent's.
