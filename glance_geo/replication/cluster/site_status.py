# SPDX-License-Identifier: Apache-2.0
"""What a site says of itself to all others, and to its own glance-api."""

from collections.abc import Callable, Collection, Mapping
from importlib import metadata
from pathlib import Path
from typing import Any

from glance_geo.core.interfaces.nodes import Node
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement import capacity
from glance_geo.core.records import codec
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import Address, NodeName
from glance_geo.replication.cluster import admission, membership


def release() -> str | None:
    """Return the release of glance_geo that runs here; None: it was not
    installed."""
    try:
        return metadata.version('glance_geo')
    except metadata.PackageNotFoundError:
        return None


def _free(stated: Record | None) -> int | None:
    """Return how much room a site said it has; None: it did not."""
    said = {} if stated is None else resolved_values(stated).get('site') or {}
    return said.get('free')


class Standing:
    """Keeps the site's record, and the mark of a retired one, as they are.

    :param address: returns where other sites reach this node; None: they are
        not told
    :param nodes: returns the nodes of this site; the record names them if
        there are several
    :ivar peers: the sites that it lets in
    :ivar release: the one that runs here; None: not known
    :ivar zone: the one that it is in; '': none
    :ivar free: returns how many bytes of copies it takes
    :ivar marker: the file by which glance-api knows; None: not yet
    """

    def __init__(
        self,
        site: str,
        node: str,
        log: SiteRecords,
        peers: Collection[str],
        address: Callable[[], Address | None] = lambda: None,
        nodes: Callable[[], Mapping[NodeName, Node]] = dict,
        check: Callable[[Address | None], None] = lambda address: None,
    ):
        self._nodes = nodes
        self._check = check
        self._site = site
        self._node = node
        self._log = log
        self._address = address
        self.release = release()
        self._told: Address | None = None
        self.peers = peers
        self.zone = ''
        self.free: Callable[[], int] = lambda: 0
        self.marker: Path | None = None

    def announce(self) -> None:
        """Write this site's record, so that every site knows it, where it is,
        and whom it lets in; a site that is behind does so once it has synced
        in.

        :raises ConfigurationInvalid: another agent does so for this site
        """
        if self._log.stale_reason:
            return
        address = self._address()
        stated = self._log.get('site', self._site)
        invited = admission.invited_by(stated)
        nodes = self._reached()
        named = admission.to_name(
            self._site, self.peers, self._log.list('site')
        )
        present = {
            'name': self._site,
            'node': self._node,
            'reads': codec.VERSION,
            'pages': True,
            'peers': sorted({*named, *invited}),
            **({} if self.release is None else {'release': self.release}),
            **({} if address is None else {'address': str(address)}),
            **({'zone': self.zone} if self.zone else {}),
            'free': capacity.advertised_free_space(self.free(), _free(stated)),
            **({'nodes': nodes} if len(nodes) > 1 else {}),
        }

        def change(record: Record | None) -> Mapping[str, Any] | None:
            is_so = record and resolved_values(record).get('site') == present
            return None if is_so else {'site': present}

        if change(stated):
            stands = {*membership.nodes_of(stated, self._site).values()}
            if self._told and stands - {None, address, self._told}:
                self._check(address)
            self._log.update('site', self._site, change)
        self._told = address

    def _reached(self) -> dict[str, str]:
        """Return where each node of this site is."""
        return {
            name: str(its.address)
            for name, its in sorted(self._nodes().items())
            if its.address is not None
        }

    def mark(self) -> None:
        """Tell this node's glance-api whether the site may take writes.

        By a file: asking costs it no round trip, and no agent has to run.
        """
        if self.marker is not None:
            membership.mark(self._log, self._site, self.marker)
