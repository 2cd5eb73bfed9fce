---
upgrade:
  - |
    ``glance-geo site admit`` needs ``--new`` for a site that no other site
    knows. ``glance-geo audit`` exits with status 1 if the audit of any site
    failed. ``glance-geo prefetch`` skips the images that it cannot request, names
    them, and exits with status 1.
  - |
    ``glance-geo backup create`` reads and verifies the whole backup in each
    run. It lists the images that the backup does not cover, and exits with
    status 1 if the node has lost image data.
  - |
    A site outside an image's ``geo_zones`` refuses uploads, imports and
    downloads of the image with HTTP 403, even if it has a replica.
