# SPDX-License-Identifier: Apache-2.0
"""What an agent's status tells of its records and its chunk store."""

from collections.abc import Mapping
from typing import Any

from glance_geo.core import decisions
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.nodes import Node
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import vectors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership

# How much of a long list is told.
_TOLD = 100
_STATES = {True: 'running', False: 'down', None: 'unknown'}


def of_records(log: SiteRecords) -> dict[str, Any]:
    """Return how the site's records are."""
    sites = list(log.list('site'))
    return {
        'incarnation': log.incarnation,
        'stale_reason': log.stale_reason or None,
        'metadata_free_bytes': log.free_bytes,
        'vector': vectors.without_seals(log.vector()),
        'retired': sorted(membership.retired_sites(sites)),
        'leaving': sorted(
            record.id for record in sites if membership.leaving(record)
        ),
        'zones': decisions.member_zones(sites),
        'releases': {
            record.id: said['release']
            for record in sites
            if (said := resolved_values(record).get('site') or {}).get(
                'release'
            )
        },
        'unreadable': dict(sorted(log.unreadable.items())[:_TOLD]),
        'large_records': sorted(log.large)[:_TOLD],
        'quarantined': [
            {
                'id': found.id,
                'kind': found.kind,
                'peer': found.peer,
                'key': found.key,
                'reason': found.reason,
            }
            for found in log.list_quarantine(_TOLD)
        ],
    }


def of_nodes(known: Mapping[NodeName, Node]) -> dict[str, Any]:
    """Return how the nodes of this site are."""
    return {
        name: {
            'state': 'leader' if its.is_leader else _STATES[its.runs],
            'address': None if its.address is None else str(its.address),
        }
        for name, its in known.items()
    }


def of_chunks(store: LocalChunks) -> dict[str, Any]:
    """Return how much the node's chunk store has, and may have."""
    room = store.capacity()
    return {
        'used_bytes': room.used,
        'limit_bytes': store.limit,
        'free_bytes': room.free_for_uploads,
        'reserve_bytes': room.reserve,
        **store.statistics(),
    }
