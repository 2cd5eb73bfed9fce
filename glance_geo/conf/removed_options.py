# SPDX-License-Identifier: Apache-2.0
"""Options of earlier releases, which ``glance-geo config check`` reports.

The services ignore them, so that a node starts with its old configuration.
"""

_FIXED_LIMITS = (
    'connections',
    'connections_per_site',
    'data_threads',
    'handshake_timeout',
    'handshakes_per_address',
    'local_fetches',
    'metadata_threads',
    'request_timeout',
    'rpc_grace_period',
    'rpc_min_rate',
    'rpc_requests_per_site',
    'rpc_timeout',
)
_IPFS_OPTIONS = (
    'geo_ipfs_api',
    'geo_ipfs_auth_file',
    'geo_ipfs_ca_file',
    'geo_ipfs_prefer',
    'geo_ipfs_publish',
    'geo_ipfs_timeout',
)
_QUOTAS = ('project_replica_quota', 'project_replica_quotas')

REMOVED_IN_0_10 = {
    **dict.fromkeys(_IPFS_OPTIONS, 'only a store of type ipfs uses IPFS'),
    **dict.fromkeys(
        _QUOTAS,
        'the policy rule geo:set_placement can restrict placement to '
        'administrators',
    ),
    **dict.fromkeys(_FIXED_LIMITS, 'the agent now uses a fixed limit'),
}
"""Maps the name of each removed option to what replaces it."""
