---
features:
  - |
    A site whose metadata was put back to an older state (a backup, a snapshot
    of the disk, in place or not) notices before it gives out a number twice,
    answers writes with 503 until it has synced in, and writes anew what peers
    would take for known. ``glance-geo site resume`` lets it write when no
    other site can be reached. ``[glance_geo] fence_dir`` says where the
    node keeps what must not be put back with the metadata.
upgrade:
  - |
    The agent's unit has ``RuntimeDirectoryPreserve=yes``: change yours too.
security:
  - |
    An image's id is never given again (OSSN-0075). A marker stays of each
    deleted image, at all sites, also those that join later.
fixes:
  - |
    One change at a site with an older copy no longer revives a deleted image,
    and tombstones wait again for a site that went backwards.
