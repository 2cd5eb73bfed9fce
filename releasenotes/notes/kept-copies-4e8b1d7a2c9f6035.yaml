---
features:
  - |
    Copies are kept. With ``geo_policy=replicas`` other sites are chosen where one
    stays silent for ``site_dead_after_hours`` hours (24), or brings nothing of what it should
    have. ``glance-geo image show``, ``status`` (``under_replicated``), ``check`` and the
    metrics ``glance_geo_under_replicated_…`` say which images lack copies, since when,
    and why.
  - |
    The agent reads all that a chunk store has once a week, at ``[geo]
    geo_scrub_rate`` MiB/s (4), and has what the disk damaged fetched again from
    another site. 0 turns it off.
  - |
    When room is needed, copies go first that are too many: another site has been
    chosen for them, say.
fixes:
  - |
    An eviction leaves as many copies as an image should have. Before, one
    that was kept elsewhere was enough, also with ``geo_replicas=3``.
  - |
    What Glance had staged or cached of a deleted image goes also at a node that was
    off until all sites had forgotten the image.
  - |
    Decisions on where an image is are removed where there is no such image.
