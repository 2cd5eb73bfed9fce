# SPDX-License-Identifier: Apache-2.0
"""Opens a site's record store without importing Glance."""

from typing import Any

from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.records.limits import MetadataLimits
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore


def open_records(
    url: str,
    site: str,
    node: str | None,
    node_agent: NodeAgent,
    fence_dir: str | None,
    has_peers: bool,
    limits: MetadataLimits | None,
    **options: Any,
) -> RecordStore:
    """Open the metadata backend at a URL and return the site's record store.

    This function does not import Glance. The parameters are those of
    ``glance_geo.db.api.load``.

    :raises ConfigurationInvalid: the URL is invalid or the backend is unusable
    """
    backend = open_backend(url, node=node, **options)
    records = RecordStore(
        backend,
        site,
        node_agent.changed,
        fence_dir=fence_dir,
        check=node_agent.check_member,
        has_peers=has_peers,
        limits=limits,
    )
    backend.close_idle()  # some servers fork after this without notice
    return records
