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
    The rule ``geo:set_placement`` covers the property ``geo_replicas``, too.
