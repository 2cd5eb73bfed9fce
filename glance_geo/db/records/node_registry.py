# SPDX-License-Identifier: Apache-2.0
"""The nodes of a site that share a metadata engine, and the lease by which one
of them leads.

Each agent counts up a number in one document of the engine, every two seconds.
The others see it change, each by its own clock: no two clocks are compared.
Whose number stands still for eight seconds is gone, and if it led, the first
that notices takes the lease, with the next number. Where the engine has
compare-and-set, two never take it at once.

An engine that keeps siblings lets several take it at once. United, these name
one of them, which leads only when it has seen itself named for as long as any
other one may have believed to lead. There too one leads at a time, as long as
reads meet the last write: majorities do.

A leader stops to believe that it leads two seconds before anybody can take the
lease from it, also if its host slept. Only where a whole virtual machine stood
still, clocks and all, does it believe so until it tells next: what a leader
does bears to be done by two.
"""

import logging
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from glance_geo.core import errors, topology
from glance_geo.core.interfaces.nodes import Node
from glance_geo.core.topology import Address, NodeName
from glance_geo.db.records.local_state import Document, Notes

LOG = logging.getLogger(__name__)

NOTE = 'nodes'


class Heartbeat(NamedTuple):
    """How often nodes tell that they run; the same for all of a site.

    :ivar interval: seconds between two signs of a node
    :ivar timeout: seconds without one, after which another node may lead
    """

    interval: float = 2.0
    timeout: float = 8.0

    @property
    def lease(self) -> float:
        """Seconds for which a leader believes in one sign that it gave."""
        return self.timeout - self.interval


AT_SITE = Heartbeat()
ACROSS_SITES = Heartbeat(10.0, 40.0)
"""Where each write crosses the links, and little waits for who leads."""


def awake_clock() -> float:
    """Return seconds that go on while the host sleeps."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def united(found: Sequence[Document]) -> Document:
    """Make one document of several that were written at once: the last that
    each node told, and the lease that was given last."""
    nodes: dict[str, Any] = {}
    for document in found:
        for name, its in document['nodes'].items():
            nodes[name] = max(
                nodes.get(name, its),
                its,
                key=lambda its: (its['count'], its['session']),
            )
    lease = max(
        (document['lease'] for document in found),
        key=lambda lease: (lease['number'], lease['session']),
    )
    return {'nodes': nodes, 'lease': lease}


class _Sign(NamedTuple):
    """What a node counted up last, and when it was seen here first."""

    session: str
    number: int
    at: float


class Roster:
    """One node's part in it. For one thread; ``leads`` and ``known`` for all.

    :param place: what tells this agent's host and socket from others: two
        agents can't run at one place
    :param clock: returns seconds, which go on while this process is stopped
    :ivar number: of the lease that this node had last
    """

    def __init__(
        self,
        notes: Notes,
        node: NodeName,
        place: str,
        heartbeat: Heartbeat = AT_SITE,
        clock: Callable[[], float] = awake_clock,
        sleep: Callable[[float], None] = time.sleep,
    ):
        self._notes = notes
        self._node = node
        self._place = place
        self._heartbeat = heartbeat
        self._clock = clock
        self._sleep = sleep
        self._session = uuid.uuid4().hex[:12]
        self._signs: dict[str, _Sign] = {}
        self._leads_until = float('-inf')
        # The lease that was taken last, and since when it counts.
        self._taken = 0, float('-inf')
        self._known: Mapping[NodeName, Node] = {}
        self.number = 0

    @property
    def is_leader(self) -> bool:
        """Whether this node has the lease, by its own clock."""
        return self._clock() < self._leads_until

    def list_nodes(self) -> Mapping[NodeName, Node]:
        """Return the nodes as they were when this one told last."""
        return self._known

    # -- taking part ------------------------------------------------------
    def join(self, address: Address | None) -> None:
        """Begin to take part; see ``SiteNodes``."""
        first = None
        while not self._tell(address, joins=True):
            sign = self._signs[self._node]
            first = first or sign
            if sign[:2] != first[:2]:
                raise errors.ConfigurationInvalid(
                    f'[glance_geo] node_name: an agent of node {self._node} '
                    f'runs already ({self._place_of_other()}): give each node '
                    f'of a site a name of its own, and a certificate for it '
                    f'("glance-geo site init --node")'
                )
            self._sleep(self._heartbeat.interval / 4)

    def send_heartbeat(self, address: Address | None) -> float:
        """Tell the others that this node runs; see ``SiteNodes``."""
        if not self._tell(address):
            raise errors.ConfigurationInvalid(
                f'another agent took the place of node {self._node} while '
                f'this one stood still ({self._place_of_other()}): stop one '
                f'of them'
            )
        return self._heartbeat.interval

    def leave(self) -> None:
        """Say that this node stops."""

        def change(present: Document) -> Document:
            its = present.get('nodes', {}).get(self._node, {})
            if its.get('session') != self._session:
                return present
            return _ended(present, self._node)

        self._leads_until = float('-inf')
        self._notes.change(NOTE, change, unite=united)

    # -- one sign ---------------------------------------------------------
    def _tell(self, address: Address | None, joins: bool = False) -> bool:
        """Count up, and lead if nobody does; False: the name is another's."""
        began = self._clock()
        after = self._notes.change(
            NOTE,
            lambda present: self._after(present, address, joins),
            unite=united,
        )
        lease = after['lease']
        own = after['nodes'][self._node]['session'] == self._session
        if (
            own
            and lease['session'] == self._session
            and began >= self._counts_since(after)
        ):
            if self.number != lease['number']:
                LOG.info('Node %s leads its site', self._node)
            self.number = lease['number']
            self._leads_until = began + self._heartbeat.lease
        else:
            self._leads_until = float('-inf')
        self._known = {
            NodeName(name): Node(
                topology.parse_address(its.get('address')),
                self._runs(name, its),
                self.is_leader
                if name == self._node
                else its['session'] == lease['session'],
            )
            for name, its in sorted(after['nodes'].items())
            if not its.get('removed')
        }
        return own

    def _counts_since(self, after: Document) -> float:
        """Return when the lease that this node has begins, or began, to count:
        where others may have taken one at the same time, when they know."""
        number, since = self._taken
        if after['lease']['number'] != number:
            is_alone = not any(
                its['session']
                for name, its in after['nodes'].items()
                if name != self._node
            )
            since = (
                self._clock() + self._heartbeat.lease
                if self._notes.keeps_siblings and not is_alone
                else float('-inf')
            )
            self._taken = after['lease']['number'], since
        return since

    def _after(
        self, present: Document, address: Address | None, joins: bool
    ) -> Document:
        """Return the document after this node's sign."""
        nodes = dict(present.get('nodes', {}))
        mine = nodes.get(self._node, {'session': '', 'count': 0})
        if mine['session'] != self._session and self._runs(self._node, mine):
            if not joins or mine.get('place') != self._place:
                return present
        nodes[self._node] = {
            'session': self._session,
            'count': mine['count'] + 1,
            'place': self._place,
            'address': None if address is None else str(address),
        }
        lease = present.get('lease', {'session': '', 'number': 0})
        if not any(
            its['session'] == lease['session'] and self._runs(name, its)
            for name, its in nodes.items()
        ):
            lease = {'session': self._session, 'number': lease['number'] + 1}
        return {**present, 'nodes': nodes, 'lease': lease}

    def _runs(self, name: str, its: Mapping[str, Any]) -> bool:
        """Say whether a node's number has changed of late."""
        if its['session'] in ('', self._session):
            return bool(its['session'])
        now, seen = self._clock(), self._signs.get(name)
        if seen is None or seen[:2] != (its['session'], its['count']):
            seen = _Sign(its['session'], its['count'], now)
            self._signs[name] = seen
        return now - seen.at < self._heartbeat.timeout

    def _place_of_other(self) -> str:
        found = (
            self._notes.get(NOTE, united).get('nodes', {}).get(self._node, {})
        )
        return f'{found.get("place")}, reached at {found.get("address")}'


def _ended(present: Document, node: str, **more: Any) -> Document:
    """Return the document after one that a node does not run any more."""
    nodes = present['nodes']
    count = nodes[node]['count'] + 1  # or what it told at last would count
    return {
        **present,
        'nodes': {
            **nodes,
            node: {**nodes[node], 'session': '', 'count': count, **more},
        },
    }


def forget(notes: Notes, node: str) -> None:
    """Strike out a node that will not return. May be repeated; one that runs
    comes back by itself."""
    notes.change(
        NOTE,
        lambda present: (
            _ended(present, node, removed=True)
            if node in present.get('nodes', {})
            and not present['nodes'][node].get('removed')
            else present
        ),
        unite=united,
    )
