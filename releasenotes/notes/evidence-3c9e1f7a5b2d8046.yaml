---
features:
  - |
    ``glance-geo quarantine list``, ``show``, ``restore`` and ``discard``: records
    that peers sent and that can't be meant, that were damaged here, or that an
    audit removed. ``glance-geo status`` names them, and the records that can't
    be read.
  - |
    Records carry a checksum: damage that still decodes is noticed.
fixes:
  - |
    A record that one site could not read was removed at the others, or passed
    over by a site that began anew from there.
  - |
    An audit removes a record only because of a tombstone or what is left of
    one, never because other sites lack it.
  - |
    Namespaces that were deleted and created again at four or more sites at once
    could end unequal for ever.
  - |
    A write that met a change of its site's name was sent with every exchange,
    and its tombstone never forgotten. On Riak, a process that was forked gave
    one number twice.
  - |
    What peers send is checked by meaning before it is stored, and set aside
    where it fails; it holds up nothing else. No peer can push a site's own
    numbers ahead.
