# SPDX-License-Identifier: Apache-2.0
"""What one site says of another one's writes.

The numbers of a site's writes are its own: nobody else knows the last one. If
a third site were believed that claims more of them than there are, what the
site writes next would pass for seen here, and never come. So whoever tells of
them shows what the site has signed. If it can't, the site is asked itself,
where it answers; while it is cut off, others are believed, since its news may
come by them alone.
"""

from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.records import fields, validation
from glance_geo.core.records.record import Context
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import (
    incarnation_order,
    incarnation_site,
    pruned_key,
)
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync import attestations
from glance_geo.replication.sync.attestations import Attestations, Latest

CALL = '/latest'
Ask = Callable[[str], Latest | None]
"""Asks a site for its last write; None: it can't be asked."""


def ask(peer: PeerClient, attested: Attestations) -> Latest | None:
    """Ask a site for its last write; None: it does not say.

    May be repeated.

    :param attested: keeps what the site signs, for those that ask this one
    """
    try:
        answer = peer.digest({'latest': True})
        name = answer.get('incarnation')
        number = validation.parse_vector(answer.get('vector')).get(str(name))
        if isinstance(signed := answer.get('attested'), bytes):
            attested.take(signed)
    except errors.GeoError:
        return None
    return None if number is None else Latest(str(name), number)


def answer(ask: Ask, asked: dict[str, Any]) -> dict[str, Any]:
    """Answer the local call by which a command has the agent ask a site."""
    return {'latest': ask(asked['site'])}


def ask_by(agent: AgentCalls, site: str) -> Latest | None:
    """Have this node's agent ask a site for its last write; None: it does not
    say, or no agent runs."""
    try:
        found = agent.call(CALL, {'site': site})['latest']
    except errors.GeoError:
        return None
    return None if found is None else Latest(*found)


class Testimony:
    """What one peer claims of others, during one exchange.

    :param teller: the peer; its own numbers are its to tell
    :param site: this one, which knows its own
    :param mine: its vector: what is here needs nobody's word
    :param attested: what sites signed; None: nothing
    :ivar refuted: why claims are not believed: incarnation -> a sentence
    """

    def __init__(
        self,
        teller: str,
        site: str,
        mine: Context,
        ask: Ask,
        attested: Attestations | None = None,
    ):
        self._trusted = (teller, site)
        self._ask = ask
        self._attested = attested
        self._shown = 0
        self._latest = Vector(mine)
        self._believed: set[str] = set()
        self._told: dict[str, Latest | None] = {}
        self.refuted: dict[str, str] = {}

    def shows(self, frame: bytes) -> bool:
        """Take what a site has signed; False: the frame is something else.

        :raises PeerMisbehaved: it is malformed, or one of too many
        """
        if self._attested is None or not frame.startswith(attestations.MARK):
            return False
        self._shown += 1
        if self._shown > fields.SITES_MAXIMUM:
            raise errors.PeerMisbehaved('more is signed than there are sites')
        self._attested.take(frame)
        return True

    def _is_attested(self, name: str, number: int) -> bool:
        """Say whether a site has signed that there is such a write."""
        site = incarnation_site(name)
        latest = self._attested.of(site) if self._attested else None
        if latest is None:
            return False
        if latest.incarnation == name:
            return number <= latest.number
        # It writes nothing more under a name that it has left.
        present = incarnation_order(latest.incarnation) or 0
        order = number if name == pruned_key(site) else incarnation_order(name)
        return order is not None and order < present

    def _exceeds(self, name: str, number: int) -> bool:
        """Say whether there is no such write yet."""
        site = incarnation_site(name)
        if (
            name in self._believed
            or site in self._trusted
            or number <= self._latest.get(name, -1)
        ):
            return False
        if name in self.refuted:
            return True
        if self._is_attested(name, number):
            self._latest[name] = max(number, self._latest.get(name, 0))
            return False
        latest = self._told.get(site)
        if site not in self._told or (latest and latest.incarnation == name):
            # Asked again: it may have written since. Not for each name that
            # somebody made up for it, though.
            latest = self._told[site] = self._ask(site)
        if latest is not None and name == pruned_key(site):
            return self._settles_too_much(latest, name, number)
        if latest is None or latest.incarnation != name:
            self._believed.add(name)
            return False
        self._latest[name] = latest.number
        if number <= latest.number:
            return False
        self.refuted[name] = (
            f'it has seen write {number} of site {site}, which says that '
            f'{latest.number} is its last'
        )
        return True

    def _settles_too_much(self, latest: Latest, name: str, order: int) -> bool:
        """Say whether a site still writes under what is told to be settled."""
        present = incarnation_order(latest.incarnation)
        if present is None or order < present:
            self._believed.add(name)
            return False
        self.refuted[name] = (
            f'it has all that site {incarnation_site(name)} wrote up to its '
            f'incarnation {order}, and that site writes under its '
            f'incarnation {present}'
        )
        return True

    def check(self, seen: Mapping[str, int]) -> None:
        """Check the writes that a record has seen.

        :raises RecordInvalid: there is no such write
        """
        for name, number in seen.items():
            if self._exceeds(name, number):
                raise errors.RecordInvalid(self.refuted[name])

    def believed(self, vector: Context) -> Context:
        """Return what can be believed of a vector."""
        return {
            name: self._latest.get(name, 0)
            if self._exceeds(name, number)
            else number
            for name, number in vector.items()
        }
