# SPDX-License-Identifier: Apache-2.0
"""Realistic bugs that the generated histories should detect.

Each bug replaces some text in one function of the package, in memory.
"""

import contextlib
import inspect
import pkgutil
import textwrap

BUGS = {
    'P1 a restore keeps the old sequence numbers': (
        'db.records.writers.NumberingWriter.renew',
        'self._backend.renew_generation()',
        'pass',
    ),
    'P1 a backup drops deleted images at once': (
        'core.backups.select_retained',
        'backup.retention_days * DAY_SECONDS',
        '0',
    ),
    'P2 received chunks are not verified': (
        'replication.transfer.requester.BlockRequester._verify',
        'chunk.unpack(name)',
        'pass',
    ),
    'P2 a range ends at the end of a chunk': (
        'store.download.ImageReader._assemble',
        'min(block.span.stop - offset, extent.length)',
        'extent.length',
    ),
    'P3 a local read needs the agent': (
        'store.download.ImageReader._fetch',
        'if missing:',
        'if block.names:',
    ),
    'P4 the widest visibility wins': (
        'core.records.resolution._preference',
        'return (NARROWNESS.get',
        'return (-NARROWNESS.get',
    ),
    'P4 the first version to arrive wins': (
        'core.records.versions._supersedes',
        '_is_later(new, old) or new.state == old.state',
        'not _is_later(old, new)',
    ),
    'P4 concurrent values are not shown as a conflict': (
        'db.calls.rows.conflicts_text',
        'conflicts(record)',
        '{}',
    ),
    'P4 a later upload replaces the first': (
        'core.records.uploads.keep_first',
        'min(surviving',
        'max(surviving',
    ),
    'P5 a node downloads chunks that it has': (
        'replication.transfer.sink.Sink.reuse',
        'missing = unknown',
        'pass',
    ),
    'P6 the bandwidth limit is in bits': (
        'core.transfer.token_bucket._Bucket.take',
        'self.level -= size',
        'self.level -= size / 8',
    ),
    'P7 a removed member keeps its access': (
        'db.calls.image_access._memberships',
        "and not membership['deleted']",
        '',
    ),
    'P7 a restored image keeps its visibility': (
        'operations.trash.restore',
        "'visibility': 'private',",
        '',
    ),
    'P7 a source does not check the zone': (
        'replication.api.block_server.BlockServer._authorize',
        'decisions.denial(self._records, image_info, site)',
        'None',
    ),
    'P8 a replica is evicted without a lease': (
        'replication.replicas.eviction.Evictor.evict',
        'self._acquire(need, users)',
        '[]',
    ),
    'P8 a lease is granted without verification': (
        'replication.replicas.leases.LeaseManager._verify',
        'self._is_intact(subject)',
        'True',
    ),
    'P8 a removal relies on stopped nodes': (
        'replication.cluster.retirement.lasting_nodes',
        'if reachable is None or node in reachable',
        '',
    ),
    'P8 the trash period is in hours': (
        'core.records.trash.period_us',
        '_DAY_US',
        '_DAY_US / 24',
    ),
    'P8 a read may purge the trash': (
        'replication.replicas.eviction.Evictor.evict',
        'may_purge and self',
        'self',
    ),
    'P8 a clock jump empties the trash': (
        'db.records.observed_clock._parse',
        "document.get('count_us', START_US)",
        'START_US + time.time_ns() // 1000',
    ),
    'P9 health ignores failed test writes': (
        'core.health.answer_questions',
        '*_check_writes(status), ',
        '',
    ),
    'P9 health ignores unreadable images': (
        'core.health.answer_questions',
        '*_check_availability(status)',
        '',
    ),
    'P10 an edge site may change a protected image': (
        'core.records.authority._field_denial',
        'if is_protected(base):',
        'if False:',
    ),
    'P10 a revert keeps the properties that a thief added': (
        'core.records.revert.inverse',
        'if values == current:',
        'if values == current or not values:',
    ),
}
"""For each bug, a function of ``glance_geo``, some of its text, and the
replacement. The name begins with the guarantee that the bug breaks."""


@contextlib.contextmanager
def injected(bug):
    """Apply one of the ``BUGS`` within a block.

    :raises AssertionError: the function does not have the text exactly once
    """
    name, old, new = BUGS[bug]
    function = inspect.unwrap(pkgutil.resolve_name(f'glance_geo.{name}'))
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f'{name} has changed: update "{bug}"'
    scope, code = {}, function.__code__
    exec(source.replace(old, new), function.__globals__, scope)
    function.__code__ = inspect.unwrap(scope[function.__name__]).__code__
    try:
        yield
    finally:
        function.__code__ = code
