# SPDX-License-Identifier: Apache-2.0
"""Readers: functions that extract a metric's samples from the agent status."""

import collections
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from typing import Any, NamedTuple

from glance_geo.core.health import Readiness

Status = Mapping[str, Any]
Samples = Iterator[tuple[tuple[str, ...], Any]]
"""Pairs of label values and the corresponding value in the status."""
Reader = Callable[[Status], Samples]
DIRECTIONS = 'received', 'sent'


class MetricFamily(NamedTuple):
    """The definition of a Prometheus metric.

    :ivar form: ``name{label,label}``, without the ``glance_geo_`` prefix and
        the ``site`` label
    :ivar read: extracts the samples from the agent's status
    :ivar text: the help text
    """

    form: str
    read: Reader
    text: str

    @property
    def full_name(self) -> str:
        """The metric name with the ``glance_geo_`` prefix."""
        return f'glance_geo_{self.form.partition("{")[0]}'

    @property
    def labels(self) -> list[str]:
        """The metric's label names, other than ``site``."""
        label_list = self.form.partition('{')[2].rstrip('}')
        return label_list.split(',') if label_list else []

    @property
    def is_counter(self) -> bool:
        """Whether the metric is a counter rather than a gauge."""
        return self.full_name.endswith('_total')

    def samples(self, status: Status) -> Samples:
        """Yield this metric's (label values, float) pairs from an agent
        status.

        None values are skipped, and a collection is reported as its length.
        """
        for labels, value in self.read(status):
            if value is not None:
                is_sized = isinstance(value, Sized)
                yield labels, float(len(value) if is_sized else value)


def at(path: str) -> Reader:
    """Create a function that reads metric samples at a path in the status.

    :param path: dotted keys, such as ``servers.*.connections``; each ``*``
        matches all keys at that level, which become the values of a label
    """
    return lambda status: _walk(status, path.split('.'), ())


def _walk(node: Any, path: Sequence[str], labels: tuple[str, ...]) -> Samples:
    if node is None:
        return
    if not path:
        yield labels, node
    elif path[0] == '*':
        for key, value in node.items():
            yield from _walk(value, path[1:], (*labels, key))
    else:
        yield from _walk(node.get(path[0]), path[1:], labels)


def by_direction(path: str) -> Reader:
    """Create a function that extracts a traffic metric from the status.

    The function takes the agent's status report and yields Prometheus samples
    for both received and sent data. The direction is the first label.

    :param path: dotted keys of the statistic below ``transfers.received`` and
        ``transfers.sent`` in the status report
    """
    return lambda status: (
        sample
        for direction in DIRECTIONS
        for sample in _walk(
            status, f'transfers.{direction}.{path}'.split('.'), (direction,)
        )
    )


def by_peer(name: str) -> Reader:
    """Create a function that extracts a per-peer metric from the status.

    The function yields one sample, labelled with the site name, for each peer
    that is not retired.

    :param name: the field of a peer's status that contains the value
    """
    return lambda status: (
        ((peer['site'],), peer[name])
        for peer in status.get('peers', ())
        if not peer['retired']
    )


def ms_to_seconds(read: Reader) -> Reader:
    """Convert a metric's samples from milliseconds to seconds.

    :param read: extracts samples in milliseconds from the agent's status
    :returns: a function that extracts the same samples in seconds
    """
    return lambda status: (
        (labels, milliseconds / 1000)
        for labels, milliseconds in read(status)
        if milliseconds is not None
    )


def from_zero(read: Reader, *labels: Sequence[str] | None) -> Reader:
    """Make a Prometheus counter report 0 for series that have no value yet.

    Prometheus uses the first value of a series as its baseline, and would
    otherwise miss the first transfer over a link.

    :param read: extracts the counter's samples from the agent's status
    :param labels: the possible values of each label; None stands for the names
        of the sites with which this site gossips regularly
    :returns: a function like ``read`` that yields a sample for every
        combination of these label values
    """

    def read_all(status: Status) -> Samples:
        gossip_peers = [
            site for (site,), value in by_peer('gossip_peer')(status) if value
        ]
        series = itertools.product(
            *(value or gossip_peers for value in labels)
        )
        yield from (dict.fromkeys(series, 0) | dict(read(status))).items()

    return read_all


def health(status: Status) -> Samples:
    """Yield a sample for each health state: true only for the current
    state.
    """
    for state in Readiness:
        yield (str(state),), state == status.get('health')


def build(status: Status) -> Samples:
    """Yield the build info sample, labelled with the node name and release."""
    if 'release' in status:
        yield (status['node'], status['release'] or 'unknown'), 1


def nodes(status: Status) -> Samples:
    """Yield metric samples that count this site's nodes by state."""
    yield from collections.Counter(
        (node['state'],) for node in status.get('nodes', {}).values()
    ).items()


def worker_ages(status: Status) -> Samples:
    """Yield a metric sample per worker: seconds since its last run ended."""
    for worker in status.get('workers', ()):
        yield (worker['name'],), worker['last_run_seconds_ago']


def worker_failures(status: Status) -> Samples:
    """Yield a metric sample per worker: whether it is currently failing."""
    for worker in status.get('workers', ()):
        yield (worker['name'],), worker['error'] is not None


def rejections(status: Status) -> Samples:
    """Yield the counts of rejected requests by server, client and reason."""
    for server, server_status in status.get('servers', {}).items():
        for rejection in server_status['rejected']:
            yield (
                (server, rejection['client'], rejection['reason']),
                rejection['count'],
            )


def ambiguous_commits(status: Status) -> Samples:
    """Yield the counts of SQL commits whose response was lost, by outcome."""
    for outcome in ('committed', 'aborted', 'unknown'):
        yield from _walk(status, ('sql', outcome), (outcome,))


def read_chunks(status: Status) -> Samples:
    """Yield metric samples for the chunk hits and misses of image reads.

    The label is ``local`` for chunks that were stored on this node, and
    ``missing`` for the others.
    """
    for result in ('local', 'missing'):
        yield from _walk(status, ('reads', f'chunks_{result}'), (result,))


def ipfs_pending(status: Status) -> Samples:
    """Yield the metric sample for images that are waiting for IPFS.

    The sample has no labels. Its value is the set of images that are not yet
    pinned or published, which is exported as a count. Nothing is yielded if
    the status has no IPFS section.
    """
    if ipfs := status.get('ipfs'):
        pinning = ipfs.get('pins', {}).get('pinning', ())
        yield (), {*pinning, *ipfs.get('unpublished', ())}
