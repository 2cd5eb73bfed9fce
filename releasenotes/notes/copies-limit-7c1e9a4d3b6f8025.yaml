---
features:
  - |
    ``project_replica_quota`` and ``project_replica_quotas`` say how much of other
    sites' disks a project's images may ask for. To set a placement that is more
    is refused with 403 and the figures. An image whose size turns out to be too
    much stays at its home until there is room, and ``glance-geo image show``
    says so.
upgrade:
  - |
    Images with ``geo_policy`` are in a new index. The first check of the index
    after the upgrade adds them, and logs that they were lacking in it.
