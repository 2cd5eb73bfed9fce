---
features:
  - |
    ``glance-geo backend verify`` checks conformance, concurrent writes and latency in a
    scratch namespace of your metadata database.
  - |
    The Riak backend supports TLS, with a password or certificate login.
  - |
    With ``metadata_backend = sql`` on CockroachDB, placement properties and rights are
    validated, and ``default_placement``, ``project_replica_quota`` and ``site drain`` work.
  - |
    The Debian package and the container image include the client of every backend.
upgrade:
  - |
    Riak's index entries have a new format. Export the metadata with ``glance-geo metadata
    export`` before you upgrade, and import it into a new bucket afterwards.
  - |
    The services refuse to start with Riak settings that cannot work, such as bitcask, and
    with TLS options in a ``redis://`` URL.
  - |
    Deleted records no longer count towards ``metadata_project_limit``.
