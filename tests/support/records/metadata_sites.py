# SPDX-License-Identifier: Apache-2.0
"""Sites without agents or image data, whose records a test replicates.

Each site has a real data API on a backend in memory. Pulls, gossip and
tombstone collection use the real code and the real wire format.
"""

import contextlib
import datetime
import itertools
import random
import time
import uuid
from unittest import mock

from benchlib import inprocess
from glance.context import RequestContext
from oslo_utils import timeutils

from glance_geo.core import errors
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.topology import Address
from glance_geo.db.api import DataAPI
from glance_geo.db.backends import memory
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership
from glance_geo.replication.placement import home
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import gc
from glance_geo.replication.sync.pull import pull
from tests.support.agents.peers import EmptyDirectory

_START_MS = 1_790_000_000_000
_TICK_MS = 10


def _context(**values):
    # Glance's enforcer would need its process-wide configuration.
    enforcer = mock.Mock(check_is_admin=lambda _: False)
    return RequestContext(policy_enforcer=enforcer, overwrite=False, **values)


def user(project):
    """Return the request context of a project's member."""
    return _context(project_id=project, user_id=project)


ADMIN = _context(is_admin=True)


class Site:
    """A record store, its data API and its peer server."""

    def __init__(self, world, name):
        self.site, self._world = name, world
        self.records = RecordStore(
            memory.open_backend('memory://'),
            name,
            clock=HybridClock(lambda: world.now_ms),
        )
        self.api = DataAPI(self.records, self)
        self.server = inprocess.record_server(name, self.records, world.names)
        self.peers = {
            other: connect(name, other, self._server_of)
            for other in world.names
            if other != name
        }
        self.records.update('site', name, lambda _: {'site': {'name': name}})

    def _server_of(self, other):
        if (self.site, other) in self._world.cuts:
            raise errors.Unreachable(f'{other} is disconnected')
        return self._world.sites[other].server

    # The agent interface that the data API uses.
    def members(self):
        return membership.members(self.records, self._world.names)

    def claim_home(self, image):
        home.claim(SystemClock(), self.records, self.peers, self.site, image)

    def catch_up(self, has_arrived):
        pass

    def changed(self):
        pass


def connect(caller, site, server_of):
    """Return a client of a site's server in this process.

    :param server_of: takes the site's name and returns its WSGI application
    """

    def exchange(path, body):
        return inprocess.certificate(site, site), inprocess.deliver(
            server_of(site), inprocess.certificate(caller, caller), path, body
        )

    return PeerClient(
        site,
        Address(site, 9494),
        inprocess.InProcessTransport(exchange),
        SystemClock(),
        EmptyDirectory(),
    )


class World:
    """Sites with a simulated clock and seeded UUIDs.

    :ivar cuts: the (calling site, called site) pairs whose link is down
    """

    def __init__(self, names, seed):
        self.names, self.now_ms = names, _START_MS
        self.sites, self.cuts = {}, set()
        self._rng = random.Random(seed)

    @contextlib.contextmanager
    def running(self):
        """Start and synchronize the sites."""
        with (
            mock.patch.object(uuid, 'uuid4', self._uuid),
            mock.patch.object(timeutils, 'utcnow', self._utcnow),
            mock.patch.object(time, 'time_ns', lambda: self.now_ms * 10**6),
        ):
            self.sites = {name: Site(self, name) for name in self.names}
            self.meet()
            yield self

    def _uuid(self):
        return uuid.UUID(int=self._rng.getrandbits(128), version=4)

    def _utcnow(self, with_timezone=False):
        now = datetime.datetime.fromtimestamp(self.now_ms / 1000, datetime.UTC)
        return now.replace(tzinfo=None)

    def tick(self):
        self.now_ms += _TICK_MS

    def pull(self, target, source):
        """Let one site pull from another, if their link is up."""
        site = self.sites[target]
        with contextlib.suppress(errors.Unreachable):
            pull(site.records, site.peers[source])

    def meet(self, rounds=1):
        """Let each site pull from each other site."""
        for _ in range(rounds):
            for target, source in itertools.permutations(self.names, 2):
                self.pull(target, source)

    def forget(self, name):
        """Let a site collect the tombstones that all sites have seen."""
        site = self.sites[name]
        records, members = site.records, site.members()
        for peer in site.peers.values():
            with contextlib.suppress(errors.Unreachable):
                gc.exchange_round(records, peer)
        self.tick()  # Only a tombstone from the past is collected.
        with mock.patch.object(records, 'trash_period_us', 0):
            gc.collect_tombstones(records, members, gc.TombstoneStats())
        gc.prune_siblings(records, name, members, random.Random())
        gc.collect_field_tombstones(records, name, members)
