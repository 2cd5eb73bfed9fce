# SPDX-License-Identifier: Apache-2.0
"""Counts the rare events without which the checks would prove little.

FoundationDB marks such events in its code. Here, the test wraps the functions
in which they happen, so the package contains no code for it.
"""

import collections
import contextlib
import pkgutil
from unittest import mock

from glance_geo.core.records import trash


def _always(*_):
    return True


def _has_result(result, *_):
    return bool(result)


EVENTS = {
    'eviction under a lease': (
        'replication.replicas.eviction.Evictor._acquire',
        _has_result,
    ),
    'refused lease': (
        'replication.replicas.leases.LeaseOutcome.describe_failure',
        _always,
    ),
    'early purge': (
        'replication.replicas.eviction.Evictor.purge_trash',
        _has_result,
    ),
    'expired trash period': (
        'db.records.gc.RecordCollector.compact_tombstone',
        lambda is_done, _, record, *__: (
            is_done and trash.has_data(record) and not trash.is_purged(record)
        ),
    ),
    'site declared dead': (
        'replication.cluster.peers.PeerTable.update_downtimes',
        _has_result,
    ),
    'completed stability round': (
        'db.records.stability_rounds.StabilityTracker._seal_and_prune',
        _always,
    ),
    'rejected record': (
        'db.records.quarantine.QuarantineStore.add',
        lambda _, __, kind, *___: kind == 'unauthorized',
    ),
    'recovery from a rollback': (
        'db.records.writers.NumberingWriter.mark_caught_up',
        _always,
    ),
    'quarantined chunk': (
        'store.chunks.damaged.DamagedChunks.quarantine',
        _has_result,
    ),
    'block that a full store could not keep': (
        'replication.transfer.sink.Sink.put',
        lambda is_stored, *_: not is_stored,
    ),
    'relayed block': (
        'replication.transfer.fetcher.Fetcher.relay',
        _has_result,
    ),
    'delta': (
        'replication.transfer.requester.BlockRequester._decode',
        lambda _, __, ___, response, *____: response.base is not None,
    ),
}
"""For each event, a function of ``glance_geo``, and a condition on the result
and the positional arguments of a call."""


@contextlib.contextmanager
def counted():
    """Yield a ``Counter`` of the events that happen within the block."""
    counts = collections.Counter()

    def observe(event, target, condition):
        function = pkgutil.resolve_name(target)

        def call(*arguments, **options):
            result = function(*arguments, **options)
            counts[event] += bool(condition(result, *arguments))
            return result

        return mock.patch(target, call)

    with contextlib.ExitStack() as stack:
        for event, (name, condition) in EVENTS.items():
            stack.enter_context(
                observe(event, f'glance_geo.{name}', condition)
            )
        yield counts


def describe(counters):
    """Return a table of the events, given a ``Counter`` for each history."""
    return '\n'.join(
        f'{event}: {sum(each[event] for each in counters)} times, in '
        f'{sum(each[event] > 0 for each in counters)} of {len(counters)} '
        'histories'
        for event in EVENTS
    )
