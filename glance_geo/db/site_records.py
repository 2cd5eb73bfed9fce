# SPDX-License-Identifier: Apache-2.0
"""Opens a site's record store without importing Glance."""

from typing import Any

from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.interfaces.keys import RecordKeys
from glance_geo.core.records.limits import MetadataLimits
from glance_geo.db.backends import open_backend
from glance_geo.db.records.new_database import NewDatabase
from glance_geo.db.records.record_store import RecordStore


def open_records(
    url: str,
    site: str,
    node: str | None,
    node_agent: NodeAgent,
    fence_dir: str | None,
    has_peers: bool,
    limits: MetadataLimits | None,
    keys: RecordKeys | None = None,
    trash_days: float = 0.0,
    **options: Any,
) -> RecordStore:
    """Open the metadata backend at a URL and return the site's record store.

    This function does not import Glance.

    :param site: name of the local site, to which all writes are attributed
    :param node: name of the local node; single-node backends reject a second
        node
    :param node_agent: client of this node's agent, which is notified of writes
        and can forbid them at a retired site
    :param fence_dir: tmpfs directory for the file that detects database
        rollbacks
    :param has_peers: whether this site replicates metadata with other sites
    :param limits: size limits for user writes; None selects the defaults
    :param keys: sign and verify replicated records
    :param trash_days: the retention period of the trash
    :param options: passed to the backend
    :raises ConfigurationInvalid: the URL is invalid or the backend is unusable
    """
    backend = open_backend(url, record_version=True, node=node, **options)
    if has_peers:
        NewDatabase(backend, site).mark_if_empty()
    records = RecordStore(
        backend,
        site,
        node_agent.changed,
        fence_dir=fence_dir,
        check=node_agent.check_member,
        has_peers=has_peers,
        limits=limits,
        keys=keys,
        trash_days=trash_days,
    )
    backend.close_idle()  # some servers fork after this without notice
    return records
