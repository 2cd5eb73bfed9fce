---
features:
  - |
    ``glance-geo keys rotate`` changes the keys that sign image locations, without
    a restart and at one site after the other, and tells which sites have other
    keys.
upgrade:
  - |
    A key id that is twice in ``location.keys`` is an error.
security:
  - |
    A location key that may be in wrong hands can be taken out at once.
  - |
    With ``metadata_backend = sql``, a user who may set locations could give his
    image the location of another one whose location he had seen.
fixes:
  - |
    An image whose location was signed with a key that a site does not have was a
    500 to read and to delete there. Keys are needed only to set locations.
  - |
    A location that can not be read at a site is a 503 that says so, not a 500.
