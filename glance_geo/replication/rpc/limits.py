# SPDX-License-Identifier: Apache-2.0
"""What one address, one site and all of them may take of an agent."""

import dataclasses

from glance_geo.replication.rpc.deadlines import Pace


@dataclasses.dataclass(frozen=True)
class Limits:
    """Bounds of what the agent serves; see ``conf/server_options.py``.

    :ivar pace: of exchanges, those that it asks for too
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
    pace: Pace = Pace()
