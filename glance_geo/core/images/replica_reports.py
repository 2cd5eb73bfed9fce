# SPDX-License-Identifier: Apache-2.0
"""Replica reports, in which each node publishes how much of an image it
stores.

Every change to a report is replicated to every site, so updates are throttled.
Completion and removal of a replica are reported immediately, and the progress
of a transfer is reported in steps.

A report has the entries ``image``, ``site``, ``node`` and ``manifest``.
``here`` is the number of chunks present, ``total`` is the number of all chunks
(0 while unknown), and ``stored`` is the stored size in bytes of the chunks
present. These entries are optional:

``source``
  The source from which data was last received.
``data``
  The number of image bytes present, if the replica is incomplete.
``pull``
  The state of the download, until the replica is complete: ``state`` and
  ``since``; ``error``, a short reason for the last failure; ``next``, the
  time of the next retry; ``pause``, the seconds between retries; and
  ``fill``, the ``geo_fill`` mode if the download completes a partially read
  image that placement does not require. Times are in microseconds since the
  Unix epoch.
``kept``
  Present if the site has its entire shard of a spread image. The value
  identifies the replica set (see ``core.placement.shards``).
``settled``
  True if the report was derived from a replica index page
  (``core.records.replica_index``), which contains no chunk counts. This
  entry is never stored.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Any

from glance_geo.core.placement import policy

ReplicaReport = Mapping[str, Any]

# A running transfer is reported each time that another 1 % of the chunks has
# arrived.
_STEPS = 100
ERROR_MAXIMUM = 160
"""The maximum length of an error in a replica report, in characters."""


class ReportUrgency(Enum):
    """How urgently a node must publish a change in a replica's status.

    Nodes report to other sites how much of each image they store.
    """

    NOTHING = 0
    PROGRESS = 1
    STATE_CHANGE = 2
    IMMEDIATE = 3


def is_complete_replica(report: ReplicaReport) -> bool:
    """Return True if a node has every chunk of an image.

    :param report: the node's statement of how much of the image it stores
    """
    return bool(report['total']) and report['here'] == report['total']


def is_healthy(report: ReplicaReport) -> bool:
    """Return True if a node has all the chunks of an image that it needs.

    The node must have either the whole image or, if the image's chunks are
    distributed across sites (the ``spread`` policy), all chunks that are
    assigned to its site.

    :param report: the node's statement of how much of the image it stores
    """
    return is_complete_replica(report) or bool(report.get('kept'))


def fill_mode(report: ReplicaReport) -> str | None:
    """Return the mode in which a node completes a partially read image.

    After a client has read part of an image that placement does not require at
    the site, the node may download the rest in the background. The image
    property ``geo_fill`` selects the mode.

    :param report: the node's report about its replica of the image
    :returns: the ``geo_fill`` value, or None if the report shows no such
        download
    """
    mode = (report.get('pull') or {}).get('fill')
    return mode if mode in policy.FILLS else None


def is_empty(report: ReplicaReport) -> bool:
    """Return True if a node neither stores nor is to download an image.

    :param report: the node's statement of how much of the image it stores, and
        of any pending download
    """
    return not (report['here'] or report['total'] or report.get('pull'))


def as_removed(report: ReplicaReport) -> dict[str, Any]:
    """Build the report that announces the removal of a node's replica.

    :param report: the node's statement of how much of the image it stores
    :returns: a copy of ``report`` that shows no stored data and no download
    """
    entries = {
        name: value
        for name, value in report.items()
        if name not in ('data', 'pull', 'kept', 'settled')
    }
    return {**entries, 'here': 0, 'total': 0, 'stored': 0}


def shorten(text: str, max_length: int = ERROR_MAXIMUM) -> str:
    """Reduce a text to one printable line of at most ``max_length``
    characters, so that it can be sent to other sites.
    """
    line = ''.join(
        letter if letter.isprintable() else '?'
        for letter in ' '.join(text.split())
    )
    return line if len(line) <= max_length else f'{line[: max_length - 1]}…'


def change_urgency(
    previous: ReplicaReport | None, report: ReplicaReport
) -> ReportUrgency:
    """Decide how urgently to tell other sites that a replica has changed.

    :param previous: the report that was last published, or None
    :param report: the node's current statement of how much of the image it
        stores
    """
    previous = as_removed(report) if previous is None else previous
    if previous == report or is_empty(previous) and is_empty(report):
        return ReportUrgency.NOTHING
    if (
        is_complete_replica(previous)
        or is_complete_replica(report)
        or any(
            previous.get(name) != report.get(name)
            for name in ('manifest', 'cid', 'store', 'site', 'node', 'kept')
        )
        or previous['here'] > report['here']
    ):
        return ReportUrgency.IMMEDIATE
    if _has_state_changed(
        previous.get('pull') or {}, report.get('pull') or {}
    ):
        return ReportUrgency.STATE_CHANGE
    return (
        ReportUrgency.PROGRESS
        if _has_progressed(previous, report)
        else ReportUrgency.NOTHING
    )


def _has_progressed(previous: ReplicaReport, report: ReplicaReport) -> bool:
    if previous['total'] != report['total']:
        return True
    more = report['here'] - previous['here']
    return bool(more > 0 and more * _STEPS >= report['total'])


def _has_state_changed(previous: ReplicaReport, pull: ReplicaReport) -> bool:
    """Return True if a download's state or error has changed, or its backoff
    has doubled. Individual retries are not reported.
    """
    return any(
        previous.get(name) != pull.get(name) for name in ('state', 'error')
    ) or pull.get('pause', 0) >= max(1, 2 * previous.get('pause', 0))
