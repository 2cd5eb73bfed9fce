---
features:
  - |
    ``glance-geo config check`` lists all problems in a configuration before a
    restart. ``geo_store_datadir`` defaults to ``/var/lib/glance-geo/chunks``,
    so a site needs only six settings.
  - |
    Each ``glance-manage`` command works on the configured metadata backend, or
    fails and names the command to use instead. Deployment tools can run
    ``db_sync`` and ``db_load_metadefs`` at every site.
  - |
    ``site_name``, ``peers``, ``glance-geo`` and ``--os-scope`` accept Keystone
    region names. The region ``RegionOne`` is the site ``regionone``.
