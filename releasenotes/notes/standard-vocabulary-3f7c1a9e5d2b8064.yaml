---
upgrade:
  - |
    Options, commands, image properties, JSON keys and metrics now use standard
    terms. The old names are not accepted. If you run a development version,
    update your configuration, scripts and alert rules, and upgrade all sites
    together. Earlier notes may still use the old names.
  - |
    Renamed options:

    - ``read_patience`` is now ``read_stall_timeout``
    - ``copy_patience`` is now ``site_dead_after_hours``
    - ``bits_threads`` is now ``data_threads``
    - ``fence_folder`` is now ``fence_dir``
    - ``collect_interval`` is now ``gc_interval``
    - ``tombstone_interval`` is now ``tombstone_gc_interval``
    - ``exchange_grace`` is now ``rpc_grace_period``
    - ``exchange_least_rate`` is now ``rpc_min_rate``
    - ``exchange_limit`` is now ``rpc_timeout``
    - ``exchanges_per_site`` is now ``rpc_requests_per_site``
    - ``project_copies_limit`` is now ``project_replica_quota``
    - ``project_copies_limits`` is now ``project_replica_quotas``
  - |
    Renamed ``glance-geo`` commands and flags:

    - ``review list``, ``show``, ``restore`` and ``discard`` are now under
      ``quarantine``
    - ``review written-by`` is now ``site writes``
    - ``review drop`` is now ``site revert``
    - ``stage`` and its subcommands are now ``prefetch``
    - ``store collect`` and ``ipfs collect`` are now ``store gc`` and ``ipfs gc``
    - ``bundle holdings`` is now ``bundle inventory``
    - ``--holdings`` is now ``--inventory``, ``--bits`` is now ``--data``, and
      ``--keep-shown`` is now ``--keep-current``
  - |
    The image properties ``geo_policy=copies geo_copies=3`` are now
    ``geo_policy=replicas geo_replicas=3``. Change them on existing images and in
    ``default_placement``. The entry point group for third-party backends is now
    ``glance_geo.metadata_backends``.
  - |
    ``glance-geo``, the ``openstack`` plugin, ``/v2/geo`` and the status page now
    use the same states and JSON keys. The main changes are:

    - Replica states: ``whole`` is now ``complete``, and ``share`` is now ``shard``.
    - Placement: ``wanted`` is now ``required``, ``refused`` is now ``excluded``,
      and ``own`` is now ``site-local``.
    - Progress: ``held_bytes``, ``wanted_bytes``, ``moved_bytes`` and ``why`` are
      now ``present_bytes``, ``total_bytes``, ``transferred_bytes`` and ``reason``.
    - Transfers: ``rate``, ``fetched_bytes`` and ``given_bytes`` are now
      ``rate_limit``, ``received_bytes`` and ``sent_bytes``.
    - Conflict values: ``shown``, ``kept`` and ``moved aside`` are now ``current``,
      ``alternative`` and ``displaced``.
    - Agent status: ``set_aside``, ``missing_copies``, ``departure`` and ``serving``
      are now ``quarantined``, ``under_replicated``, ``drain`` and ``servers``.
  - |
    Metrics now follow the Prometheus naming conventions. Reinstall the supplied
    dashboard and alert rules, and see ``doc/source/metrics.rst`` for all names.
    The main changes, without the prefix ``glance_geo_``, are:

    - ``peer_rtt_ms`` is now ``peer_rtt_seconds``, in seconds.
    - ``certificate_days_left`` is now ``certificate_expiry_timestamp_seconds``, a
      Unix time.
    - ``missing_copies_images`` is now ``under_replicated_images``.
    - ``records_set_aside`` is now ``records_quarantined``.
    - ``server_refused_total`` is now ``server_rejections_total``.
    - The labels ``who``, ``why``, ``way``, ``lane`` and ``purpose`` are now
      ``client``, ``reason``, ``direction``, ``pool`` and ``priority``.
features:
  - |
    ``glance-geo status`` now shows the health of the node first and fits on one
    screen. Tables show values such as ``24 MiB`` and ``2 min ago``. Scripts should
    use ``-f json``, which keeps the raw values. Every command that takes an image
    accepts its name.
