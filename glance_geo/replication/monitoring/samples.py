# SPDX-License-Identifier: Apache-2.0
"""Reading the samples of a metric from an agent's status: pure functions."""

import collections
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from typing import Any, NamedTuple

from glance_geo.core.health import Readiness

Status = Mapping[str, Any]
Samples = Iterator[tuple[tuple[str, ...], Any]]
"""The values of labels, and what the status has for them."""
Reader = Callable[[Status], Samples]
WAYS = 'received', 'sent'


class Family(NamedTuple):
    """A metric.

    :ivar form: ``name{label,label}``, without the prefix and ``site``
    :ivar text: what it means
    """

    form: str
    read: Reader
    text: str

    @property
    def full_name(self) -> str:
        return f'glance_geo_{self.form.partition("{")[0]}'

    @property
    def labels(self) -> list[str]:
        named = self.form.partition('{')[2].rstrip('}')
        return named.split(',') if named else []

    @property
    def is_counter(self) -> bool:
        return self.full_name.endswith('_total')

    def samples(self, status: Status) -> Samples:
        """Yield the values that are known, as floats; of a collection, its
        length."""
        for labels, value in self.read(status):
            if value is not None:
                is_sized = isinstance(value, Sized)
                yield labels, float(len(value) if is_sized else value)


def at(path: str) -> Reader:
    """Return a reader of what is at a path, such as ``servers.*.connections``.
    Each star stands for all keys there, which become the values of a label."""
    return lambda status: _walk(status, path.split('.'), ())


def _walk(found: Any, path: Sequence[str], labels: tuple[str, ...]) -> Samples:
    if found is None:
        return
    if not path:
        yield labels, found
    elif path[0] == '*':
        for key, value in found.items():
            yield from _walk(value, path[1:], (*labels, key))
    else:
        yield from _walk(found.get(path[0]), path[1:], labels)


def each_way(path: str) -> Reader:
    """Return a reader of a path in what was fetched and in what was given."""
    return lambda status: (
        sample
        for way in WAYS
        for sample in _walk(
            status, f'transfers.{way}.{path}'.split('.'), (way,)
        )
    )


def of_peers(name: str) -> Reader:
    """Return a reader of one value of each site that takes part."""
    return lambda status: (
        ((peer['site'],), peer[name])
        for peer in status.get('peers', ())
        if not peer['retired']
    )


def ms_to_seconds(read: Reader) -> Reader:
    """Wrap a reader so that it converts milliseconds to seconds."""
    return lambda status: (
        (labels, milliseconds / 1000)
        for labels, milliseconds in read(status)
        if milliseconds is not None
    )


def from_zero(read: Reader, *labels: Sequence[str] | None) -> Reader:
    """Return a reader of counters, which are there for each partner before
    anything was counted: Prometheus takes the first value of a series for
    where it began, and would miss the first transfer over a link.

    :param labels: the values of each label; None: the partners
    """

    def read_all(status: Status) -> Samples:
        partners = [
            site for (site,), its in of_peers('gossip_peer')(status) if its
        ]
        known = itertools.product(*(its or partners for its in labels))
        yield from (dict.fromkeys(known, 0) | dict(read(status))).items()

    return read_all


def health(status: Status) -> Samples:
    for state in Readiness:
        yield (str(state),), state == status.get('health')


def build(status: Status) -> Samples:
    if 'release' in status:
        yield (status['node'], status['release'] or 'unknown'), 1


def nodes(status: Status) -> Samples:
    yield from collections.Counter(
        (its['state'],) for its in status.get('nodes', {}).values()
    ).items()


def worker_ages(status: Status) -> Samples:
    for its in status.get('workers', ()):
        yield (its['name'],), its['last_run_seconds_ago']


def worker_failures(status: Status) -> Samples:
    for its in status.get('workers', ()):
        yield (its['name'],), its['error'] is not None


def refused(status: Status) -> Samples:
    for server, found in status.get('servers', {}).items():
        for its in found['rejected']:
            yield (server, its['client'], its['reason']), its['count']


def lost_answers(status: Status) -> Samples:
    for outcome in ('committed', 'aborted', 'unknown'):
        yield from _walk(status, ('sql', outcome), (outcome,))


def read_chunks(status: Status) -> Samples:
    for found in ('local', 'missing'):
        yield from _walk(status, ('reads', f'chunks_{found}'), (found,))


def ipfs_failing(status: Status) -> Samples:
    if found := status.get('ipfs'):
        pinning = found.get('pins', {}).get('pinning', ())
        yield (), {*pinning, *found.get('unpublished', ())}
