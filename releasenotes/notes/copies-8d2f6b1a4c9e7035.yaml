---
features:
  - |
    ``geo_policy=replicas`` with ``geo_replicas=N`` has so many sites hold an image.
    They are chosen by how far all sites are from the next copy, by zones and by
    room, and copies move only if a rule is broken or that is worth it.
    ``glance-geo image show`` says which sites were chosen, and why.
  - |
    Sites tell each other in steps how much room they have for copies.
upgrade:
  - |
    Upgrade all sites before you set ``geo_policy=replicas``. Those of the
    releases before pass the decisions on, but do not follow them, and keep such
    images at their home.
  - |
    The rule ``geo:set_placement`` covers the property ``geo_replicas``, too.
