# SPDX-License-Identifier: Apache-2.0
"""*Holdings*: what each node reports to all others about an image's bits.

Each change of it goes to every site. So that something is whole, or is not
here any more, is told at once; how a transfer is getting on, in steps.

A holding has ``image``, ``site``, ``node``, ``manifest``; ``here`` of
``total`` chunks (0 while that is not known) and the ``stored`` bytes that they
take. These entries are optional:

``source``
  who gave some of it last
``data``
  how many of the image's bytes are here, if it is not whole
``pull``
  how the node fares with what placement wants there, until it is whole:
  ``state``, and ``since`` when; ``error``, why it failed last, in few words;
  ``next``, when it tries again, and ``pause``, the seconds between tries;
  ``fill``, if placement does not want it there: the ``geo_fill`` by which the
  rest comes of what was read.
  Times are in microseconds since 1970.
``kept``
  all is there that the site keeps of an image that is spread, by the decision
  with this name (``core.placement.spread.mark``)
``settled``
  true: it was read in a page of many images (``core.records.replica_index``),
  which does not tell how many chunks they are; never in a record
"""

from collections.abc import Mapping
from enum import Enum
from typing import Any

from glance_geo.core.placement import policy

ReplicaReport = Mapping[str, Any]

# A transfer under way is reported each time that another hundredth of the
# image has come.
_STEPS = 100
ERROR_MAXIMUM = 160
"""Longest reason in a holding, in characters."""


class ReportUrgency(Enum):
    """Importance of a change of a holding for other sites."""

    NOTHING = 0
    A_STEP = 1
    NEWS = 2
    AT_ONCE = 3


def is_whole(holding: ReplicaReport) -> bool:
    """Say whether a node has all of an image."""
    return bool(holding['total']) and holding['here'] == holding['total']


def is_good(holding: ReplicaReport) -> bool:
    """Say whether a node has all of an image that it keeps: its share, if it
    is spread."""
    return is_whole(holding) or bool(holding.get('kept'))


def fill(holding: ReplicaReport) -> str | None:
    """Return the ``geo_fill`` by which the rest of an image comes to a node;
    None: it does not, or not by that."""
    its = (holding.get('pull') or {}).get('fill')
    return its if its in policy.FILLS else None


def is_empty(holding: ReplicaReport) -> bool:
    """Say whether there is nothing to tell of an image at a node."""
    return not (holding['here'] or holding['total'] or holding.get('pull'))


def ended(holding: ReplicaReport) -> dict[str, Any]:
    """Return a holding of which nothing is here any more."""
    kept = {
        name: value
        for name, value in holding.items()
        if name not in ('data', 'pull', 'kept', 'settled')
    }
    return {**kept, 'here': 0, 'total': 0, 'stored': 0}


def few_words(text: str, most: int = ERROR_MAXIMUM) -> str:
    """Return a reason so short, and so plain, that it may be told to all.

    :param most: characters
    """
    plain = ''.join(
        letter if letter.isprintable() else '?'
        for letter in ' '.join(text.split())
    )
    return plain if len(plain) <= most else f'{plain[: most - 1]}…'


def worth(told: ReplicaReport | None, holding: ReplicaReport) -> ReportUrgency:
    """Return the importance of a change.

    :param told: what is written; None: nothing
    """
    told = ended(holding) if told is None else told
    if told == holding or is_empty(told) and is_empty(holding):
        return ReportUrgency.NOTHING
    if (
        is_whole(told)
        or is_whole(holding)
        or any(
            told.get(name) != holding.get(name)
            for name in ('manifest', 'cid', 'store', 'site', 'node', 'kept')
        )
        or told['here'] > holding['here']
    ):
        return ReportUrgency.AT_ONCE
    if _is_news(told.get('pull') or {}, holding.get('pull') or {}):
        return ReportUrgency.NEWS
    return (
        ReportUrgency.A_STEP
        if _is_step(told, holding)
        else ReportUrgency.NOTHING
    )


def _is_step(told: ReplicaReport, holding: ReplicaReport) -> bool:
    if told['total'] != holding['total']:
        return True
    more = holding['here'] - told['here']
    return bool(more > 0 and more * _STEPS >= holding['total'])


def _is_news(told: ReplicaReport, pull: ReplicaReport) -> bool:
    """Say whether a pull goes otherwise than was told; that it will be tried
    again is known, and told anew when the pauses have doubled."""
    return any(
        told.get(name) != pull.get(name) for name in ('state', 'error')
    ) or pull.get('pause', 0) >= max(1, 2 * told.get('pause', 0))
