# SPDX-License-Identifier: Apache-2.0
"""Definitions of all agent metrics; a test checks doc/source/metrics.rst."""

from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.monitoring import samples as read
from glance_geo.replication.monitoring.samples import MetricFamily, at
from glance_geo.replication.transfer.throttle import FAILURES

ALL = (
    # -- the node -----------------------------------------------------------
    MetricFamily(
        'health{state}',
        read.health,
        '1 for the current health state (ready, degraded or failing), 0 for '
        'the others.',
    ),
    MetricFamily(
        'build_info{node,release}',
        read.build,
        'Always 1. The labels give the node name and the glance_geo release.',
    ),
    MetricFamily(
        'uptime_seconds',
        at('uptime_seconds'),
        'Seconds since the agent started.',
    ),
    MetricFamily(
        'nodes{state}',
        read.nodes,
        'Number of nodes at this site, by state. Reported only by sites '
        'with several nodes.',
    ),
    MetricFamily(
        'certificate_expiry_timestamp_seconds',
        at('certificate.expiry_timestamp'),
        'Unix time at which the certificate of this node expires.',
    ),
    MetricFamily(
        'worker_last_run_age_seconds{worker}',
        read.worker_ages,
        'Seconds since the background worker last finished a run.',
    ),
    MetricFamily(
        'worker_failing{worker}',
        read.worker_failures,
        '1 if a task of the background worker is failing, otherwise 0.',
    ),
    MetricFamily(
        'server_connections{server}',
        at('servers.*.connections'),
        "Number of open connections to each of the agent's servers.",
    ),
    MetricFamily(
        'server_queued_requests{server,pool}',
        at('servers.*.thread_pools.*.waiting'),
        'Number of requests that are waiting for a thread in the thread pool.',
    ),
    MetricFamily(
        'server_rejections_total{server,client,reason}',
        read.rejections,
        'Connections and requests that the server rejected or aborted.',
    ),
    # -- other sites --------------------------------------------------------
    MetricFamily(
        'peer_gossip{peer}',
        read.by_peer('gossip_peer'),
        '1 if the peer site is a gossip peer, with which this node syncs '
        'regularly, otherwise 0.',
    ),
    MetricFamily(
        'peer_reachable{peer}',
        read.by_peer('reachable'),
        '1 if the last request to the peer site succeeded, otherwise 0.',
    ),
    MetricFamily(
        'peer_rtt_seconds{peer}',
        read.ms_to_seconds(read.by_peer('rtt_ms')),
        'Measured round-trip time to the peer site.',
    ),
    MetricFamily(
        'peer_estimated_rtt_seconds{peer}',
        read.ms_to_seconds(read.by_peer('estimated_rtt_ms')),
        'Round-trip time to the peer site, estimated from network '
        'coordinates.',
    ),
    MetricFamily(
        'peer_throughput_bytes_per_second{peer}',
        read.by_peer('bytes_per_s'),
        'Throughput of the most recent downloads from the peer site.',
    ),
    MetricFamily(
        'peer_last_sync_age_seconds{peer}',
        read.by_peer('last_sync_seconds_ago'),
        'Seconds since the last metadata sync with the peer site.',
    ),
    MetricFamily(
        'peer_clock_offset_seconds{peer}',
        read.by_peer('clock_ahead_seconds'),
        'Clock of the peer site minus the local clock. Positive if the peer '
        'is ahead.',
    ),
    MetricFamily(
        'peer_certificate_expiry_timestamp_seconds{peer}',
        read.by_peer('certificate_expiry_timestamp'),
        "Unix time at which the peer's certificate expires. 0 if it expired "
        'at an unknown time.',
    ),
    MetricFamily(
        'peer_records_received_total{peer}',
        read.by_peer('records_received'),
        'Records received from the peer site that changed the local metadata.',
    ),
    MetricFamily(
        'peer_received_bytes_total{peer}',
        read.by_peer('bytes_received'),
        'Bytes of image data and metadata received from the peer site.',
    ),
    MetricFamily(
        'peer_audits_total{peer}',
        read.by_peer('audits'),
        'Audits (anti-entropy comparisons of the metadata) run with the '
        'peer site.',
    ),
    MetricFamily(
        'peer_audit_repaired_records_total{peer}',
        read.by_peer('audit_repaired'),
        'Records repaired by audits with the peer site.',
    ),
    # -- metadata -----------------------------------------------------------
    MetricFamily(
        'conflicts',
        at('conflicts'),
        'Number of images and metadata namespaces with unresolved conflicts.',
    ),
    MetricFamily(
        'records_unreadable',
        at('unreadable'),
        'Number of metadata records that cannot be read, capped at 100.',
    ),
    MetricFamily(
        'records_quarantined',
        at('quarantined'),
        'Number of metadata records in quarantine, capped at 100.',
    ),
    MetricFamily(
        'metadata_free_bytes',
        at('metadata_free_bytes'),
        'Free space on the disk that holds the metadata (SQLite only).',
    ),
    MetricFamily(
        'tombstones_waiting',
        at('tombstones.waiting'),
        'Number of tombstones that are old enough to collect but still wait '
        'for a site.',
    ),
    MetricFamily(
        'tombstones_blocked{blocked_by}',
        at('tombstones.blocked_by.*'),
        'Number of tombstones whose garbage collection waits for the site '
        'in the label.',
    ),
    MetricFamily(
        'tombstones_collected_total',
        at('tombstones.collected'),
        'Tombstones removed by garbage collection.',
    ),
    MetricFamily(
        'sql_retries_total',
        at('sql.retry'),
        'SQL transactions retried after a conflict or a lost connection.',
    ),
    MetricFamily(
        'sql_failures_total',
        at('sql.failure'),
        'SQL database calls that failed and were not retried further.',
    ),
    MetricFamily(
        'sql_ambiguous_commits_total{outcome}',
        read.ambiguous_commits,
        'Commits whose response was lost, by outcome: committed, aborted or '
        'unknown.',
    ),
    # -- replicas and transfers ---------------------------------------------
    MetricFamily(
        'under_replicated_images',
        at('under_replicated.images'),
        'Number of images coordinated by this site that have too few '
        'healthy replicas.',
    ),
    MetricFamily(
        'under_replicated_overdue_images',
        at('under_replicated.overdue'),
        'Number of images that have been under-replicated for an hour or '
        'more.',
    ),
    MetricFamily(
        'unavailable_images',
        at('under_replicated.unavailable'),
        'Number of images under-replicated for an hour or more that have no '
        'reachable replica.',
    ),
    MetricFamily(
        'pulls{state}',
        at('pulls.*'),
        'Number of replicas to download, by state: pulling, waiting, failed '
        'or does not fit.',
    ),
    MetricFamily(
        'pulls_failing',
        at('pulls_failing'),
        'Number of images whose download has been failing for 15 minutes or '
        'more.',
    ),
    MetricFamily(
        'prefetches_late',
        at('prefetches_late'),
        'Number of prefetched images that are expected to miss their '
        'deadline.',
    ),
    MetricFamily(
        'transfer_bytes_total{direction,peer,priority}',
        read.from_zero(
            read.by_direction('bytes.*.*'),
            read.DIRECTIONS,
            None,
            [each.label for each in Priority],
        ),
        'Bytes of image data received from or sent to the peer site.',
    ),
    MetricFamily(
        'transfer_rate_limit_bytes_per_second{peer}',
        at('transfers.received.rate_limits.*'),
        'Current bandwidth limit in each direction. An empty peer label '
        'means all links together.',
    ),
    MetricFamily(
        'transfer_throttled_requests{direction,priority}',
        read.by_direction('waiting.*'),
        'Number of requests that are waiting because of a bandwidth limit.',
    ),
    MetricFamily(
        'transfer_throttled_seconds_total{direction,priority}',
        read.by_direction('waited_seconds.*'),
        'Time that requests spent waiting because of a bandwidth limit.',
    ),
    MetricFamily(
        'transfer_failures_total{peer,reason}',
        read.from_zero(
            at('transfers.received.failures.*.*'), None, [*FAILURES.values()]
        ),
        'Failed chunk requests to the peer site, by reason: unreachable, '
        'refused or invalid.',
    ),
    MetricFamily(
        'transfers_paused',
        at('transfers.paused'),
        'Number of sites and images whose transfers are paused.',
    ),
    MetricFamily(
        'chunks_sent_total', at('chunks_sent'), 'Chunks sent to other nodes.'
    ),
    MetricFamily(
        'chunks_received_total',
        at('chunks_received'),
        'Chunks received from other nodes.',
    ),
    MetricFamily(
        'chunks_passed_through_total',
        at('chunks_passed_through'),
        'Chunks passed through to a reader because this node could not '
        'store them.',
    ),
    MetricFamily(
        'reads_waiting',
        at('reads.waiting'),
        'Number of image reads that are waiting for chunks from other nodes.',
    ),
    MetricFamily(
        'read_waits_total{priority}',
        at('reads.waits.*'),
        'Times that an image read had to wait for chunks from other nodes.',
    ),
    MetricFamily(
        'read_wait_seconds_total{priority}',
        at('reads.waited_seconds.*'),
        'Time that image reads spent waiting for chunks from other nodes.',
    ),
    MetricFamily(
        'read_chunks_total{result}',
        read.read_chunks,
        'Chunks requested by image reads, by result: local (already stored) '
        'or missing.',
    ),
    # -- stores -------------------------------------------------------------
    MetricFamily(
        'store_used_bytes',
        at('store.used_bytes'),
        'Disk space used by the pack files of the chunk store.',
    ),
    MetricFamily(
        'store_limit_bytes',
        at('store.limit_bytes'),
        'Size limit of the chunk store, or 0 if it has no limit.',
    ),
    MetricFamily(
        'store_free_bytes',
        at('store.free_bytes'),
        'Space available for uploads, given the size limit and the free '
        'disk space.',
    ),
    MetricFamily(
        'store_reserve_bytes',
        at('store.reserve_bytes'),
        'Space reserved for uploads, which replicas from other sites cannot '
        'use.',
    ),
    MetricFamily(
        'store_images',
        at('store.images'),
        'Number of images that have data in the chunk store.',
    ),
    MetricFamily(
        'store_logical_bytes',
        at('store.logical_bytes'),
        'Total size of the stored images before deduplication and '
        'compression.',
    ),
    MetricFamily(
        'store_unique_bytes',
        at('store.unique_bytes'),
        'Total size of the stored images after zeros and duplicate chunks '
        'are removed.',
    ),
    MetricFamily(
        'store_stored_bytes',
        at('store.stored_bytes'),
        'Total size of the stored images after deduplication and compression.',
    ),
    MetricFamily(
        'store_evictable_bytes',
        at('store.evictable_bytes'),
        'Space that evicting cached replicas could free.',
    ),
    MetricFamily(
        'store_chunks',
        at('store.chunks'),
        'Number of chunks in the chunk store.',
    ),
    MetricFamily(
        'store_damaged_images',
        at('store.damaged'),
        'Number of images with damaged data in the chunk store.',
    ),
    MetricFamily(
        'scrub_read_bytes',
        at('store.scrub.read_bytes'),
        'Bytes verified so far in the current scrub pass.',
    ),
    MetricFamily(
        'scrub_damaged_chunks',
        at('store.scrub.damaged_chunks'),
        'Number of damaged chunks found in the current scrub pass.',
    ),
    MetricFamily(
        'evicted_replicas_total',
        at('evicted.replicas'),
        'Replicas evicted from the chunk store.',
    ),
    MetricFamily(
        'evicted_bytes_total',
        at('evicted.bytes'),
        'Stored bytes of the replicas that were evicted from the chunk store.',
    ),
    MetricFamily(
        'images_not_freed',
        at('not_freed'),
        'Number of deleted images whose data could not be removed from a '
        'site-local store.',
    ),
    MetricFamily(
        'images_not_materialized',
        at('not_materialized'),
        'Number of images that could not be copied into a site-local store.',
    ),
    MetricFamily(
        'ipfs_reachable{store}',
        at('ipfs.nodes.*.reachable'),
        '1 if the IPFS node responded to the last probe, otherwise 0.',
    ),
    MetricFamily(
        'ipfs_repository_bytes{store}',
        at('ipfs.nodes.*.repository_bytes'),
        'Size of the IPFS repository.',
    ),
    MetricFamily(
        'ipfs_repository_limit_bytes{store}',
        at('ipfs.nodes.*.repository_limit'),
        'Size limit of the IPFS repository.',
    ),
    MetricFamily(
        'ipfs_peers{store}',
        at('ipfs.nodes.*.peers'),
        'Number of peers connected to the IPFS node.',
    ),
    MetricFamily(
        'ipfs_pins',
        at('ipfs.pins.pinned'),
        'Number of image files pinned in IPFS.',
    ),
    MetricFamily(
        'ipfs_published_images',
        at('ipfs.published'),
        'Number of images in the geo store that are published to IPFS.',
    ),
    MetricFamily(
        'ipfs_pending_images',
        read.ipfs_pending,
        'Number of images that are not yet pinned in IPFS or published to it.',
    ),
)
