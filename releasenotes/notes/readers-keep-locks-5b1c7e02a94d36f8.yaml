---
critical:
  - |
    After the disk of a chunk store had been full, later uploads could be
    missing from its index although they had been acknowledged: reading the
    index on a full disk could remove its write-ahead log under the processes
    that wrote to it. If a store's disk has ever been full, run ``glance-geo
    store check``.
fixes:
  - |
    Uploads work with a ``zstandard`` that is built against the system's
    library, as Debian's is.
