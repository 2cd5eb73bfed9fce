---
other:
  - |
    ``tools/lab up --keystone`` runs a real Keystone, central or one per site,
    with a region for each site, ordinary users, and unified limits.
    ``tools/tempest`` runs tempest's image tests at each site of such a lab.
