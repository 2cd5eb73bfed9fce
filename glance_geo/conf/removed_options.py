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

REMOVED_IN_0_10 = {
    **dict.fromkeys(_FIXED_LIMITS, 'the agent now uses a fixed limit')
}
"""Maps the name of each removed option to what replaces it."""
