# SPDX-License-Identifier: Apache-2.0
"""Builds the metadata and chunk store parts of the agent's status."""

import dataclasses

from glance_geo.core import decisions, errors
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import vectors
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.status import (
    AgentStatus,
    QuarantinedRecord,
    StoreStatus,
    from_document,
)
from glance_geo.core.user_messages import describe_record
from glance_geo.replication.cluster import membership

# Maximum number of entries reported for each long list.
_MAX_LISTED = 100


def metadata_status(site: str, records: SiteRecords) -> AgentStatus:
    """Return a status that has only the fields from the record store.

    It contains the version vector, site membership, zones and releases, and up
    to 100 each of the unreadable, oversized and quarantined records.
    """
    records.damage.verify()
    sites = list(records.list('site'))
    return AgentStatus(
        site=site,
        incarnation=records.replication.incarnation,
        stale_reason=None
        if records.replication.is_resumed
        else records.new_database.refusal
        or records.replication.stale_reason
        or None,
        metadata_free_bytes=records.free_bytes,
        vector=vectors.without_seals(records.replication.vector()),
        retired=sorted(membership.retired_sites(sites)),
        leaving=sorted(
            record.id
            for record in sites
            if membership.leaving(record) and not membership.retired(record)
        ),
        zones=decisions.member_zones(sites),
        roles={
            record.id: role
            for record in sites
            if (role := SiteInfo.from_record(record).role)
        },
        releases={
            record.id: release
            for record in sites
            if (release := SiteInfo.from_record(record).release)
        },
        unreadable={
            describe_record(key): reason
            for key, reason in sorted(records.unreadable.items())[:_MAX_LISTED]
        },
        large_records=[
            describe_record(key) for key in sorted(records.large)[:_MAX_LISTED]
        ],
        quarantined=[
            QuarantinedRecord(
                id=entry.id,
                kind=entry.kind,
                peer=entry.peer,
                key=describe_record(entry.key),
                reason=entry.reason,
            )
            for entry in records.quarantine.pending(_MAX_LISTED)
        ],
    )


def chunk_store_status(store: LocalChunks) -> StoreStatus:
    """Return the disk usage, limits (in bytes) and statistics of a chunk
    store. They are unknown if its disk or its index has failed.
    """
    try:
        capacity, statistics = store.capacity(), store.statistics()
    except (errors.StoreUnusable, OSError) as error:
        return StoreStatus(error=str(error))
    return dataclasses.replace(
        from_document(statistics, StoreStatus),
        used_bytes=capacity.used,
        limit_bytes=store.limit,
        free_bytes=capacity.free_for_uploads,
        reserve_bytes=capacity.reserve,
    )
