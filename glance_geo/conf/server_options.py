# SPDX-License-Identifier: Apache-2.0
"""Options that limit the agent resources that one connection, site or IP
address can use.
"""

from oslo_config import cfg

server_opts = [
    cfg.FloatOpt(
        'handshake_timeout',
        default=10.0,
        min=0.1,
        help='Seconds that a client has to complete the TLS handshake with '
        'the agent before the connection is closed. Advanced option.',
    ),
    cfg.FloatOpt(
        'request_timeout',
        default=20.0,
        min=0.1,
        help='Seconds that an incoming request can arrive more slowly than '
        '``rpc_min_rate`` before the agent aborts it. Advanced option.',
    ),
    cfg.FloatOpt(
        'rpc_grace_period',
        default=30.0,
        min=0.1,
        help='Seconds that a response to or from another site can be '
        'transferred more slowly than ``rpc_min_rate`` before the request '
        'is aborted. Set it to at least twice the time needed to transfer '
        '16 KiB at that rate. Advanced option.',
    ),
    cfg.FloatOpt(
        'rpc_min_rate',
        default=1024.0,
        min=1.0,
        help='Minimum average transfer rate, in bytes per second, of a '
        'request or response between sites. Slower requests are aborted. '
        'Lower it for links with less bandwidth. Advanced option.',
    ),
    cfg.FloatOpt(
        'rpc_timeout',
        default=21600.0,
        min=1.0,
        help='Maximum duration in seconds of one request between sites, '
        'regardless of its transfer rate. Data received before the timeout '
        'is kept. Advanced option.',
    ),
    cfg.IntOpt(
        'handshakes_per_address',
        default=32,
        min=1,
        help='Maximum number of concurrent TLS handshakes from one IP '
        'address (for IPv6, one /64 network). Above the limit, the oldest '
        'handshake is closed. Increase it if many sites share one address '
        'behind NAT. Advanced option.',
    ),
    cfg.IntOpt(
        'connections_per_site',
        default=32,
        min=4,
        help='Maximum number of connections that the agent accepts from one '
        'site. Above the limit, the oldest idle connection is closed. A '
        'site normally opens at most 16. Advanced option.',
    ),
    cfg.IntOpt(
        'connections',
        default=2000,
        min=16,
        help='Maximum number of connections that the agent accepts from all '
        'sites together. Each connection uses a file descriptor, and the '
        'agent raises its descriptor limit up to the hard limit '
        '(``LimitNOFILE`` in systemd). Advanced option.',
    ),
    cfg.IntOpt(
        'rpc_requests_per_site',
        default=12,
        min=1,
        help='Maximum number of concurrent metadata requests from one site. '
        'The same limit applies separately to image data requests. Further '
        'requests fail with HTTP 503. Advanced option.',
    ),
    cfg.IntOpt(
        'metadata_threads',
        default=8,
        min=1,
        help='Number of threads that serve metadata requests from other '
        'sites. One site can use at most half of them. Advanced option.',
    ),
    cfg.IntOpt(
        'data_threads',
        default=4,
        min=1,
        help='Number of threads that read and compress image data for other '
        'sites. One site can use at most half of them. Advanced option.',
    ),
    cfg.IntOpt(
        'local_fetches',
        default=64,
        min=1,
        help='Maximum number of image reads on this node that can fetch '
        'data from other sites concurrently. Further reads are queued. '
        'Advanced option.',
    ),
]
