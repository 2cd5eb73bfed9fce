# SPDX-License-Identifier: Apache-2.0
"""Options that bound what one connection, site or address may take of an
agent."""

from oslo_config import cfg

server_opts = [
    cfg.FloatOpt(
        'handshake_timeout',
        default=10.0,
        min=0.1,
        help='Seconds within which whoever connects to the agent has to '
        'complete the TLS handshake.',
    ),
    cfg.FloatOpt(
        'request_timeout',
        default=20.0,
        min=0.1,
        help='Seconds for which a request may come more slowly than '
        '``rpc_min_rate``.',
    ),
    cfg.FloatOpt(
        'rpc_grace_period',
        default=30.0,
        min=0.1,
        help='Seconds for which an answer may pass more slowly than '
        '``rpc_min_rate``, to another site or from it, before '
        'the exchange is given up. At least twice the time that '
        '16 KiB take at that rate.',
    ),
    cfg.FloatOpt(
        'rpc_min_rate',
        default=1024.0,
        min=1.0,
        help='Bytes per second that have to pass in the long run while a '
        'request or an answer is on its way. Lower it for links that '
        'carry less.',
    ),
    cfg.FloatOpt(
        'rpc_timeout',
        default=21600.0,
        min=1.0,
        help='Seconds after which an exchange is given up however fast it '
        'is. What came until then is kept.',
    ),
    cfg.IntOpt(
        'handshakes_per_address',
        default=32,
        min=1,
        help='Connections of one address (IPv6: one /64) that may be in '
        'their handshake. With one more, the oldest of them is closed. '
        'Many sites behind one address need more.',
    ),
    cfg.IntOpt(
        'connections_per_site',
        default=32,
        min=4,
        help='Connections that one site may have. With one more, the oldest '
        'that is idle is closed. A site opens 16 at most.',
    ),
    cfg.IntOpt(
        'connections',
        default=2000,
        min=16,
        help='Connections of all sites. Each takes a file descriptor; the '
        'agent raises its limit of them as far as it may '
        '(``LimitNOFILE`` in systemd).',
    ),
    cfg.IntOpt(
        'rpc_requests_per_site',
        default=12,
        min=1,
        help='Exchanges that one site may have at a time for metadata, and '
        'as many for bits. One more is answered 503.',
    ),
    cfg.IntOpt(
        'metadata_threads',
        default=8,
        min=1,
        help='Threads that answer other sites about metadata. One site has '
        'half of them at most.',
    ),
    cfg.IntOpt(
        'data_threads',
        default=4,
        min=1,
        help='Threads that read and compress chunks for other sites. One '
        'site has half of them at most.',
    ),
    cfg.IntOpt(
        'local_fetches',
        default=64,
        min=1,
        help='Reads of this node that may wait for other sites at a time; '
        'more wait for their turn.',
    ),
]
