# SPDX-License-Identifier: Apache-2.0
"""API handlers that report images' replicas and their progress (P9)."""

import time
from collections.abc import Iterator, Sequence

from glance_geo.core import units
from glance_geo.core.replicas import progress
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.operations import images
from glance_geo.replication.replicas.replica_status import (
    ReplicaStatus,
    by_site,
)
from glance_geo.rest import placement, policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.schemas import (
    IMAGE,
    SITE,
    all_of,
    flag,
    integer,
    number,
    or_null,
    page,
    paged,
    text,
    word,
)

ROUTES = Routes()

# The errors that sites report can reveal addresses, paths and other images.
_USER_MESSAGES = {
    ReplicaState.PAUSED: 'An operator has paused the download. It continues '
    'when the operator resumes it.',
    ReplicaState.FAILED: 'The site could not download the image and will '
    'retry automatically. If the problem persists, contact the operator.',
    ReplicaState.DOES_NOT_FIT: 'The site has too little free space for the '
    'image. The download starts when space is available; alternatively, '
    'choose another site.',
}
_PROGRESS = {
    'state': word('State of the replica.', *ReplicaState),
    'percent': or_null(
        number('Percentage of the image data that is present.')
    ),
    'present_bytes': or_null(integer('Bytes of image data that are present.')),
    'total_bytes': or_null(integer('Total bytes of image data.')),
    'seconds_left': or_null(
        integer('Estimated seconds until the replica is complete.')
    ),
    'since': or_null(text('Time at which the replica entered this state.')),
    'next_attempt': or_null(text('Time of the next download attempt.')),
    'error': or_null(text('Error of the last failed download attempt.')),
}
_REPLICA = all_of(
    site=SITE,
    node=or_null(text('Name of the node. Requires ``geo:get_details``.')),
    store=or_null(text('Name of the store.')),
    placement=word(
        'Whether the placement policy requires, allows or excludes a '
        'replica at the site.',
        *placement.VERDICTS,
        'site-local',
    ),
    reason=or_null(
        text(
            'Reason for the placement decision. Requires '
            '``geo:explain_placement``.'
        )
    ),
    **_PROGRESS,
    bytes_per_s=or_null(integer('Current download rate in bytes per second.')),
    reported_at=or_null(
        text('Time at which the site last reported this replica.')
    ),
    reachable=flag(
        'False if the site is unreachable, so that this entry may be '
        'out of date.'
    ),
    transferred_bytes=or_null(
        integer(
            'Bytes transferred over the network for this replica. '
            'Requires ``geo:get_details``.'
        )
    ),
    sources=or_null(
        {
            'type': 'object',
            'description': 'Bytes per second received from each source. '
            'Requires ``geo:get_details``.',
        }
    ),
)


@ROUTES.add(
    'GET /images/{image_id}/replicas',
    policies.GET_REPLICAS,
    page(
        'replicas',
        _REPLICA,
        image=IMAGE,
        converged=flag(
            'True if all required replicas are complete and no transfer '
            'is in progress.'
        ),
        live=flag(
            'False if the agent is not responding, so that transfer rates '
            'are unknown.'
        ),
    ),
    paged(),
)
def list_replicas(call: Call) -> Document:
    """List the replicas of an image, with their state and download progress.

    There is one entry for each site and store. It describes the node that has
    a complete replica, otherwise a node that is downloading the image,
    otherwise the node that has the most data. Callers with ``geo:get_details``
    get one entry for each node.
    """
    site, image = call.site, call.image
    status = images.get_status(
        site.records, site.agent, image.record, site.known
    )
    explains = call.is_allowed(
        policies.EXPLAIN, image.document
    ) and not placement.protected_properties(image)
    replicas = (
        {
            **_replica(replica, call.sees_details),
            'reason': replica.reason if explains else None,
            'reachable': replica.site not in status.unreachable_sites,
        }
        for replica in (
            status.replicas
            if call.sees_details
            else _by_site_and_store(status.replicas)
        )
    )
    return {
        'image': image.id,
        'converged': images.is_converged(status.replicas),
        'live': status.agent_error is None,
        **call.page('replicas', replicas, 'site', 'store', 'node'),
    }


def _by_site_and_store(
    replicas: Sequence[ReplicaStatus],
) -> Iterator[ReplicaStatus]:
    for store in {replica.store for replica in replicas}:
        yield from by_site(
            replica for replica in replicas if replica.store == store
        )


def _replica(replica: ReplicaStatus, with_details: bool) -> Document:
    replica_progress = replica.progress
    fields = progress.as_fields(replica_progress, time.time_ns() // 1000)
    # Transferred bytes reveal how much data the image shares with other images
    # (P7).
    details = {
        'node': replica.node,
        'transferred_bytes': fields['transferred_bytes'],
        'sources': fields['sources'],
    }
    return {
        'site': replica.site,
        'store': replica.store,
        'placement': replica.placement,
        **{key: fields[key] for key in _PROGRESS},
        'error': replica_progress.error
        if with_details
        else _USER_MESSAGES.get(replica_progress.state),
        'bytes_per_s': replica_progress.stats.speed or None
        if replica_progress.stats
        else None,
        'reported_at': None
        if replica.reported_at is None
        else units.moment(replica.reported_at),
        **(details if with_details else dict.fromkeys(details)),
    }
