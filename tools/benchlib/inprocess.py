# SPDX-License-Identifier: Apache-2.0
"""A peer server that serves only metadata, for use without an agent."""

from collections.abc import Iterable

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Context
from glance_geo.core.topology import Address
from glance_geo.replication.api.peer_server import PeerServer
from glance_geo.replication.api.record_handlers import RecordHandlers
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync.attestations import Attestations
from glance_geo.replication.sync.digest_cache import DigestCache


class _NoSync:
    """A ``SyncListener`` for a site that never pulls by itself."""

    def on_notification(self, site: str, news: Context | None) -> None:
        pass

    def on_pull(
        self, site: str, vector: Context, address: Address | None
    ) -> None:
        pass


def record_server(
    site: str,
    records: SiteRecords,
    members: Iterable[str],
    digests: DigestCache | None = None,
) -> PeerServer:
    """Return a WSGI application that serves a site's records to members."""
    handlers = RecordHandlers(
        site, records, digests, Attestations(site), _NoSync()
    )
    return PeerServer(
        SystemClock(), Admission(records, site, members), handlers.endpoints()
    )
