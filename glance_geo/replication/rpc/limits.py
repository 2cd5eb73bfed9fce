# SPDX-License-Identifier: Apache-2.0
"""Limits on the agent resources that one address, one site or all clients can
use.
"""

import dataclasses

from glance_geo.replication.rpc.deadlines import MinimumRatePolicy


@dataclasses.dataclass(frozen=True)
class Limits:
    """Timeouts (in seconds), connection limits and thread counts of the
    agent's servers.

    The corresponding options are documented in ``conf/server_options.py``.

    :ivar pace: minimum transfer rate and time limits, for incoming and
        outgoing RPCs
    """

    handshake_timeout: float = 10.0
    request_timeout: float = 20.0
    handshakes_per_address: int = 32
    connections_per_site: int = 32
    connections: int = 2000
    rpc_requests_per_site: int = 12
    metadata_threads: int = 8
    data_threads: int = 4
    local_fetches: int = 64
    pace: MinimumRatePolicy = MinimumRatePolicy()
