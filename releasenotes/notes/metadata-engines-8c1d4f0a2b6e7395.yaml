---
features:
  - |
    Metadata engines for Redis (``redis://``, ``redis+sentinel://``,
    ``redis+cluster://``, TLS with ``rediss``) and Riak (``riak://``), beside
    the embedded SQLite.
  - |
    Image lists cost the page, whatever they filter and sort by, in two round
    trips to the engine.
  - |
    Conflicts are shown on the image to its owner and to administrators
    (``os_geo_conflicts``), and settled by ``glance-geo conflicts resolve``. Images
    whose deletion met a change can be given back by ``glance-geo trash
    restore``.
  - |
    Audits by digests, tombstones that are forgotten once every site has passed
    them, ``glance-geo site retire`` and ``site bootstrap``, Prometheus metrics.
  - |
    ``glance-geo metadata export``, ``import`` and ``migrate``, between engines
    and from Glance's SQL database.
  - |
    Records of newer releases are kept and passed on; a corrupt record makes
    only its own image fail.
upgrade:
  - |
    The SQLite schema is version 2; files of development versions before it are
    refused.
fixes:
  - |
    A restored SQLite or Redis no longer gives numbers twice that other sites
    know already.
  - |
    Equal records with unknown entries in another order had different bytes.
