# SPDX-License-Identifier: Apache-2.0
"""Opens the metadata about the bits at this node."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.assembly.metadata import records
from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.operations import referenced_data
from glance_geo.operations.referenced_data import ReferencedData

if TYPE_CHECKING:
    from glance_geo.db.records.record_store import RecordStore
    from glance_geo.store.chunks.check import ExpectedReplica


def site_records(conf: cfg.ConfigOpts) -> RecordStore | None:
    """Return the metadata; None, where it is in Glance's own database and no
    agent follows it."""
    try:
        return records(conf)
    except errors.ConfigurationInvalid:
        if conf[options.GROUP].metadata_backend != options.SQL:
            raise
        return None


def expected(conf: cfg.ConfigOpts) -> Iterable[ExpectedReplica]:
    """Return the images that this node holds, as metadata says.

    Nothing, where no agent follows it.
    """
    log = site_records(conf)
    if log is None:
        return ()
    return referenced_data.list_expected_replicas(
        log, conf[options.GROUP].site_name, options.node_name(conf)
    )


def known(conf: cfg.ConfigOpts, store: str) -> ReferencedData:
    """Return the bits that may be in a chunk store, as metadata lists them."""
    log = site_records(conf)
    if log is None:
        return ReferencedData([], lambda image: False)
    # All sites read Glance's own database: no record is missing at this one.
    has_all = conf[options.GROUP].metadata_backend == options.SQL
    return ReferencedData(
        referenced_data.list_locations(
            log,
            conf[options.GROUP].site_name,
            options.node_name(conf),
            conf[store].geo_dedup_scope == 'site',
        ),
        lambda image: has_all or referenced_data.has_image_record(log, image),
    )
