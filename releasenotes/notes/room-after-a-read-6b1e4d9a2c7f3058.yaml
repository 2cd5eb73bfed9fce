---
fixes:
  - |
    An upload to a full site could fail with 413 if the replicas that could be
    evicted had been fetched within the last minute. Garbage collection now frees
    their chunks immediately.
  - |
    The first read of a remote image no longer fetches up to two chunks twice.
