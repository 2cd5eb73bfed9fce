---
features:
  - |
    ``geo_zones`` keeps the bits of an image in some zones, whatever else its
    properties say: ``eu-*`` fits sites by their zone, or by their name. No other
    site gets them, nor may its users read them there. The new option ``zone``
    says in which zone a site is. Setting a pattern that fits no site is refused
    with 400.
upgrade:
  - |
    The rule ``geo:set_placement`` covers the property ``geo_zones``, too.
