---
features:
  - |
    The agent counts whom it refuses or cuts off, by site or address and by
    reason: ``glance-geo status`` (``servers``), the metrics
    ``glance_geo_server_connections`` and ``glance_geo_server_rejections_total``,
    and one line in the log when it begins and one when it ends.
upgrade:
  - |
    The agent's server is Tornado; cheroot is no longer needed.
  - |
    New options bound what others may take of an agent: ``handshake_timeout``,
    ``request_timeout``, ``rpc_grace_period``, ``rpc_min_rate``,
    ``rpc_timeout``, ``handshakes_per_address``, ``connections_per_site``,
    ``connections``, ``rpc_requests_per_site``, ``metadata_threads``,
    ``data_threads`` and ``local_fetches``. Links that carry less than 1 KiB/s
    need a lower ``rpc_min_rate``, and many sites behind one address more
    ``handshakes_per_address``.
  - |
    The agent takes as many file descriptors as it may have; its systemd unit
    has ``LimitNOFILE=65536``: change yours too.
security:
  - |
    Silent, dripping or slow connections, with or without a valid key, no longer
    hold up the agent: three silent ones cut it off for minutes, twelve slow
    ones for as long as they liked.
  - |
    A peer that answers a byte a second, or without end, no longer holds up the
    agent's client, and compressed answers are no longer unpacked without a
    bound.
fixes:
  - |
    Transfers of bits no longer take the connections and threads of the sync,
    and reads that wait for other sites no longer hold up other calls at the
    agent's socket.
