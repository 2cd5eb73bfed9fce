---
features:
  - |
    The chunk store rewrites packs that are partly dead in the background
    (``[geo] geo_compact_rate``), can be limited (``geo_store_size_limit``:
    copies are evicted once another site has promised to keep its own), be
    checked and repaired from other sites (``glance-geo store check``), and its
    index be made anew (``glance-geo store rebuild-index``).
  - |
    ``[geo] geo_dedup_scope``: equal chunks are shared among a project's own
    images and public ones (``project``, the default), or among all (``site``).
  - |
    ``tools/bench store`` and ``tools/bench index``.
upgrade:
  - |
    Images of different projects shared their chunks before. They do not any
    more by default; set ``geo_dedup_scope = site`` to keep that.
security:
  - |
    The time of an upload no longer tells what other projects have here.
