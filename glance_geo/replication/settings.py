# SPDX-License-Identifier: Apache-2.0
"""The operator's settings for one agent, as plain values."""

import dataclasses
from collections.abc import Mapping
from pathlib import Path

from glance_geo.core.placement import policy
from glance_geo.core.transfer.blocks import EncodingMode
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.replication.replicas.chunk_backend import ReplicaSettings
from glance_geo.replication.sync.peer_sync import Intervals


@dataclasses.dataclass(frozen=True)
class AgentSettings:
    """The settings with which an agent starts.

    The composition root passes each component the values that it needs.

    :ivar node: the node's full name, ``<site>/<node>``
    :ivar zone: the site's zone, or '' if it has none
    :ivar transfer_rate: the bandwidth limit for all other sites together
    :ivar site_transfer_rates: the bandwidth limit for each site, by name
    :ivar transfer_encoding: the encoding of downloads from other sites
    :ivar default_fill: the ``geo_fill`` value of images that do not set it
    :ivar site_dead_after: seconds for which a site can be unreachable before
        its replicas are re-created elsewhere; 0 means never
    :ivar read_stall_timeout: seconds that a download waits for an
        unavailable source
    :ivar retired_marker: path of the file that tells glance-api that the site
        is retired; None if the node runs no glance-api
    :ivar transfer_cache_size: maximum bytes of encoded blocks on disk
    """

    site: str
    node: str
    zone: str = ''
    intervals: Intervals = Intervals()
    replicas: ReplicaSettings = ReplicaSettings()
    transfer_rate: RateSchedule = RateSchedule()
    site_transfer_rates: Mapping[str, RateSchedule] = dataclasses.field(
        default_factory=dict
    )
    transfer_encoding: EncodingMode = EncodingMode.AUTO
    default_fill: str = policy.DEFAULT_FILL
    site_dead_after: float = 86_400.0
    read_stall_timeout: float = 30.0
    retired_marker: Path | None = None
    transfer_cache_size: int = 4 << 30
