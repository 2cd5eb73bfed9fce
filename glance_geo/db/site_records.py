# SPDX-License-Identifier: Apache-2.0
"""Opens a site's records, with or without the data API over them."""

from typing import Any

from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.records.limits import Limits
from glance_geo.db.backends import open_engine
from glance_geo.db.records.record_store import RecordStore


def open_records(
    url: str,
    site: str,
    node: str | None,
    node_agent: NodeAgent,
    fence_dir: str | None,
    has_peers: bool,
    limits: Limits | None,
    **options: Any,
) -> RecordStore:
    """Return the records in the engine at a URL; see ``api.load``.

    Nothing of Glance is imported.

    :raises ConfigurationInvalid: the URL or the engine behind it is unusable
    """
    engine = open_engine(url, node=node, **options)
    records = RecordStore(
        engine,
        site,
        node_agent.changed,
        fence_dir=fence_dir,
        check=node_agent.check_member,
        has_peers=has_peers,
        limits=limits,
    )
    engine.close_idle()  # some servers fork here, and tell nobody
    return records
