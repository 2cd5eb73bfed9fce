# SPDX-License-Identifier: Apache-2.0
"""Every metric of the agent. A test holds doc/source/metrics.rst to it."""

from glance_geo.core.transfer.purpose import Purpose
from glance_geo.replication.monitoring import samples as read
from glance_geo.replication.monitoring.samples import Family, at
from glance_geo.replication.transfer.flow import FAILURES

ALL = (
    # -- the node -----------------------------------------------------------
    Family(
        'health{state}',
        read.health,
        '1 for the state that /healthz answers: ready, degraded or failing',
    ),
    Family(
        'build_info{node,release}',
        read.build,
        '1, with the release that this agent runs',
    ),
    Family(
        'uptime_seconds',
        at('uptime_seconds'),
        'seconds since the agent started',
    ),
    Family(
        'nodes{state}',
        read.nodes,
        'nodes of this site, if it has several, by state',
    ),
    Family(
        'certificate_days_left',
        at('certificate.days_left'),
        'days until the certificate of this node expires',
    ),
    Family(
        'worker_last_run_seconds{worker}',
        read.worker_ages,
        'seconds since a worker last finished a run',
    ),
    Family(
        'worker_failing{worker}',
        read.worker_failures,
        '1 while some of its work fails',
    ),
    Family(
        'server_connections{server}',
        at('servers.*.connections'),
        'open connections',
    ),
    Family(
        'server_waiting{server,lane}',
        at('servers.*.thread_pools.*.waiting'),
        'requests that wait for a thread',
    ),
    Family(
        'server_refused_total{server,who,why}',
        read.refused,
        'connections and requests that were refused or cut off',
    ),
    # -- other sites --------------------------------------------------------
    Family(
        'peer_partner{peer}',
        read.of_peers('gossip_peer'),
        '1 if this node syncs with the site regularly',
    ),
    Family(
        'peer_reachable{peer}',
        read.of_peers('reachable'),
        '1 if the last exchange succeeded',
    ),
    Family(
        'peer_rtt_ms{peer}',
        read.of_peers('rtt_ms'),
        'measured round-trip time, in milliseconds',
    ),
    Family(
        'peer_estimated_rtt_ms{peer}',
        read.of_peers('estimated_rtt_ms'),
        'round-trip time by the network coordinates of both sites',
    ),
    Family(
        'peer_bytes_per_s{peer}',
        read.of_peers('bytes_per_s'),
        'bytes a second that came in its latest transfers',
    ),
    Family(
        'peer_last_sync_seconds_ago{peer}',
        read.of_peers('last_sync_seconds_ago'),
        'age of the last exchange of records',
    ),
    Family(
        'peer_clock_ahead_seconds{peer}',
        read.of_peers('clock_ahead_seconds'),
        'how far its clock is ahead; negative: behind',
    ),
    Family(
        'peer_certificate_days_left{peer}',
        read.of_peers('certificate_days_left'),
        'days until its certificate expires',
    ),
    Family(
        'peer_records_received_total{peer}',
        read.of_peers('records_received'),
        'records from the site that changed something here',
    ),
    Family(
        'peer_bytes_received_total{peer}',
        read.of_peers('bytes_received'),
        'bytes that came from the site, metadata included',
    ),
    Family(
        'peer_audits_total{peer}',
        read.of_peers('audits'),
        'audits of the metadata with the site',
    ),
    Family(
        'peer_audit_healed_total{peer}',
        read.of_peers('audit_repaired'),
        'records that audits repaired',
    ),
    # -- metadata -----------------------------------------------------------
    Family(
        'conflicts',
        at('conflicts'),
        'images and namespaces with unresolved conflicts',
    ),
    Family(
        'records_unreadable',
        at('unreadable'),
        'records that can not be read, up to 100',
    ),
    Family(
        'records_set_aside',
        at('quarantined'),
        'records that wait for review, up to 100',
    ),
    Family(
        'metadata_free_bytes',
        at('metadata_free_bytes'),
        'free space on the disk of the metadata (SQLite only)',
    ),
    Family(
        'tombstones_waiting',
        at('tombstones.waiting'),
        'deleted records that some site has not passed',
    ),
    Family(
        'tombstones_blocked{blocked_by}',
        at('tombstones.blocked_by.*'),
        'deleted records that wait for a site',
    ),
    Family(
        'tombstones_forgotten_total',
        at('tombstones.collected'),
        'deleted records that every site had passed',
    ),
    Family(
        'sql_retries_total',
        at('sql.retry'),
        'transactions repeated after a conflict or a lost connection',
    ),
    Family(
        'sql_failures_total',
        at('sql.failure'),
        'calls to the database that were given up',
    ),
    Family(
        'sql_lost_answers_total{outcome}',
        read.lost_answers,
        'commits without an answer: committed, aborted or unknown',
    ),
    # -- copies and transfers -----------------------------------------------
    Family(
        'missing_copies_images',
        at('under_replicated.images'),
        'images that this site decides about and that lack copies',
    ),
    Family(
        'missing_copies_for_long',
        at('under_replicated.overdue'),
        'images that have lacked copies for an hour',
    ),
    Family(
        'missing_copies_without_any',
        at('under_replicated.unavailable'),
        'images that lack copies for an hour and have none in reach',
    ),
    Family(
        'pulls{state}',
        at('pulls.*'),
        'images wanted here: pulling, waiting, failed or does not fit',
    ),
    Family(
        'pulls_failing',
        at('pulls_failing'),
        'images whose pull has failed for 15 minutes',
    ),
    Family(
        'pulls_late',
        at('prefetches_late'),
        'staged images that will miss their deadline',
    ),
    Family(
        'transfer_bytes_total{way,peer,purpose}',
        read.from_zero(
            read.each_way('bytes.*.*'),
            read.WAYS,
            None,
            [each.label for each in Purpose],
        ),
        'bytes of images that were fetched from a site, or given to it',
    ),
    Family(
        'transfer_rate_bytes{peer}',
        at('transfers.received.rate_limits.*'),
        'budget in bytes a second, each way; without a peer: of all links',
    ),
    Family(
        'transfer_waiting{way,purpose}',
        read.each_way('waiting.*'),
        'requests that wait for the budget',
    ),
    Family(
        'transfer_waited_seconds_total{way,purpose}',
        read.each_way('waited_seconds.*'),
        'time that requests waited for the budget',
    ),
    Family(
        'transfer_failures_total{peer,why}',
        read.from_zero(
            at('transfers.received.failures.*.*'), None, [*FAILURES.values()]
        ),
        'requests for chunks that failed: unreachable, refused or wrong',
    ),
    Family(
        'transfers_paused',
        at('transfers.paused'),
        'sites and images whose transfers are paused',
    ),
    Family(
        'chunks_sent_total', at('chunks_sent'), 'chunks sent to other nodes'
    ),
    Family(
        'chunks_received_total',
        at('chunks_received'),
        'chunks received from other nodes',
    ),
    Family(
        'chunks_passed_total',
        at('chunks_passed_through'),
        'chunks served to readers that could not be kept',
    ),
    Family(
        'reads_waiting',
        at('reads.waiting'),
        'reads that wait for chunks from elsewhere',
    ),
    Family(
        'read_waits_total{purpose}',
        at('reads.waits.*'),
        'how often reads waited for chunks from elsewhere',
    ),
    Family(
        'read_waited_seconds_total{purpose}',
        at('reads.waited_seconds.*'),
        'time that reads waited for chunks',
    ),
    Family(
        'read_chunks_total{found}',
        read.read_chunks,
        'chunks that were read: here or missing',
    ),
    # -- stores -------------------------------------------------------------
    Family(
        'store_used_bytes',
        at('store.used_bytes'),
        'what the packs take on the disk',
    ),
    Family(
        'store_limit_bytes',
        at('store.limit_bytes'),
        'what the packs may take; 0: no limit',
    ),
    Family(
        'store_free_bytes',
        at('store.free_bytes'),
        'what uploads may still take, by the limit or the disk',
    ),
    Family(
        'store_reserve_bytes',
        at('store.reserve_bytes'),
        'free space that copies from other sites leave to uploads',
    ),
    Family('store_images', at('store.images'), 'images that have bits here'),
    Family(
        'store_logical_bytes', at('store.logical_bytes'), 'sizes of the images'
    ),
    Family(
        'store_unique_bytes',
        at('store.unique_bytes'),
        'bytes of the images without zeros and duplicates',
    ),
    Family(
        'store_stored_bytes',
        at('store.stored_bytes'),
        'unique bytes, compressed',
    ),
    Family(
        'store_evictable_bytes',
        at('store.evictable_bytes'),
        'stored bytes that eviction could free',
    ),
    Family('store_chunks', at('store.chunks'), 'chunks that are stored'),
    Family(
        'store_damaged_images', at('store.damaged'), 'images with damaged bits'
    ),
    Family(
        'scrub_read_bytes',
        at('store.scrub.read_bytes'),
        'bytes read in this round of scrubbing',
    ),
    Family(
        'scrub_damaged_chunks',
        at('store.scrub.damaged_chunks'),
        'damaged chunks found in this round',
    ),
    Family('evicted_copies_total', at('evicted.replicas'), 'evicted copies'),
    Family(
        'evicted_bytes_total',
        at('evicted.bytes'),
        'stored bytes of evicted copies',
    ),
    Family(
        'images_not_freed',
        at('not_freed'),
        'deleted images that other stores of this site failed to free',
    ),
    Family(
        'images_not_materialized',
        at('not_materialized'),
        'images that could not be copied into other stores of this site',
    ),
    Family(
        'ipfs_reachable{store}',
        at('ipfs.nodes.*.reachable'),
        '1 if the IPFS node answered last',
    ),
    Family(
        'ipfs_repository_bytes{store}',
        at('ipfs.nodes.*.repository_bytes'),
        'size of the IPFS repository',
    ),
    Family(
        'ipfs_repository_limit{store}',
        at('ipfs.nodes.*.repository_limit'),
        'bytes that the IPFS repository may take',
    ),
    Family(
        'ipfs_peers{store}', at('ipfs.nodes.*.peers'), 'peers of the IPFS node'
    ),
    Family('ipfs_pins', at('ipfs.pins.pinned'), 'files pinned for images'),
    Family(
        'ipfs_published',
        at('ipfs.published'),
        'images of the geo store that are offered in IPFS',
    ),
    Family(
        'ipfs_failing',
        read.ipfs_failing,
        'images that are not pinned or offered yet',
    ),
)
