---
security:
  - |
    Each site is now a core site or an edge site, and replicated records are
    signed. With SQLite or Redis at each site, a stolen edge site can no longer
    replace other sites' images, widen their placement or retire other sites.
    ``glance-geo site revert SITE --since TIME`` restores the images and values
    that an edge site changed. See "Threat model" in the manual.
features:
  - |
    An image that another site deletes stays in the trash of its home site for
    ``geo_trash_days``. ``glance-geo backup restore --image`` restores single
    images into a running cloud.
upgrade:
  - |
    Agents reject the unsigned records of earlier development versions. Stop
    all agents, renew every certificate with a role, and bootstrap the edge
    sites from a core site. Then set the zones of edge sites at a core site.
  - |
    ``glance-geo site writes`` is removed. Use ``site revert --dry-run``.
