---
fixes:
  - |
    An upload to a full site could fail with 413 if the replicas that could be
    evicted had been fetched within the last minute. Garbage collection now frees
    their chunks immediately.
  - |
    The first read of a remote image no longer fetches up to two chunks twice.
  - |
    After a site was restored from a backup, it could declare an old incarnation
    settled while a peer had writes of it that the site lacked. Those writes were not
    replicated until the next audit.
