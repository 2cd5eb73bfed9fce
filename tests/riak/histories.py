# SPDX-License-Identifier: Apache-2.0
"""Histories on one Riak cluster: sites create, change, delete, show and list
images while nodes are killed, hang, lose messages and are cut off; a judge
that knows only what users were told says which answers are right.

Right is what was acknowledged last. A write that ended in 503 may have
happened, or happen later, until the next one that is acknowledged. 503 is
never wrong. A list may lack images, but shows none otherwise than they are;
once all is well and what was written was spread, it lacks none.
"""

import concurrent.futures
import contextlib
import dataclasses
import functools
import itertools
import random
import time
import uuid

import webob.exc
from glance.common import exception

from glance_geo.core import errors
from glance_geo.core.records.clock import HybridClock
from glance_geo.db import api
from tests.riak.cluster import RiakCluster
from tests.support.callers import ADMIN
from tests.support.servers import until

NODES = 5
#: By which nodes each site calls.
SITES = ((0, 1), (2, 3, 4), (4,))
CALLS = {
    'create': 3,
    'rename': 5,
    'race': 2,
    'delete': 1,
    'show': 6,
    'list': 2,
}
NEMESES = {
    'kill': 2,
    'start': 2,
    'pause': 1,
    'resume': 2,
    'cut': 2,
    'heal': 2,
    'hand_off': 2,
    'lose': 1,
    'silence': 1,
    'wait': 2,
}


class Wrong(AssertionError):
    """An answer that is neither right nor 503."""


@dataclasses.dataclass
class Image:
    """What users were told of one image: the names that it may have, and
    whether it is there (None: it may be)."""

    names: set
    exists: bool | None = True

    def check(self, name):
        """Hold an answer against it; None: there is no such image."""
        there = name is not None
        if self.exists not in (None, there) or (
            there and name not in self.names
        ):
            raise Wrong(
                f'{name} is neither of {self.names}, there: {self.exists}'
            )


def _opened(url, site):
    """Open a site's data API; None if the machine is too busy for the short
    time that calls get here."""
    with contextlib.suppress(errors.BackendUnavailable):
        return api.load(url, site)


class Histories:
    """Sites on one Riak, and one history after the other.

    :param url: of a Riak to run them on, as it is; None: on a cluster here,
        whose nodes get into trouble
    :param options: of the engine there
    :ivar steps: what was done in the present one, and what was answered
    """

    def __init__(self, url=None, options=''):
        self._cluster = None if url else RiakCluster(NODES, timeout=0.02)
        # Which of two writes was later is known, as long as clocks agree.
        clock = HybridClock(lambda: time.time_ns() // 1_000_000)
        self._sites = []
        for number, nodes in enumerate(SITES):
            address = url or self._cluster.url(
                *nodes, options=f'timeout=0.1{options}'
            )
            self._sites.append(
                until(
                    functools.partial(_opened, address, f'site{number}'),
                    what='open',
                )
            )
            self._sites[-1].records.clock = clock

    def run(self, seed, count):
        """Do so many steps, then see that all is there once all is well.

        :raises Wrong: an answer was; with all that was done
        """
        self._rng = random.Random(seed)
        self._images, self._numbers = {}, itertools.count()
        self.steps = []
        for site in self._sites:
            until(functools.partial(self._reset, site), what='reset')
        try:
            self._run(count)
        except Exception as error:
            done = '\n'.join(' '.join(map(str, step)) for step in self.steps)
            raise Wrong(f'{done}\n{error!r}\nseed {seed}') from error
        finally:
            self._recover()

    def _run(self, count):
        weights = CALLS | (NEMESES if self._cluster else {})
        for _ in range(count):
            (what,) = self._rng.choices(list(weights), list(weights.values()))
            if what in NEMESES:
                self.steps.append([what, getattr(self, f'_{what}')()])
            else:
                self._call(what, self._rng.randrange(len(self._sites)))
        self._recover()
        engine = self._sites[0].records.backend
        keys = [f'image/{id}' for id in self._images]
        until(lambda: not engine.propagate(keys), what='all copies')
        for site in range(len(self._sites)):
            until(
                functools.partial(self._call, 'list all', site, ''),
                what='a list while all is well',
            )
        for site in range(len(self._sites)):
            for id in self._images:
                until(
                    functools.partial(self._call, 'show', site, id),
                    what='an answer while all is well',
                )

    def _reset(self, site):
        with contextlib.suppress(errors.BackendUnavailable):
            site.reset()
            return True

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for site in self._sites:
            site.close()
        if self._cluster:
            self._cluster.stop()

    # -- what users do ------------------------------------------------------
    def _call(self, what, site, id=None):
        """Make a call; say whether it was answered, and not by 503."""
        if id is None and self._images:
            id = self._rng.choice(list(self._images))
        if id is None or what == 'create':
            what, id = 'create', str(uuid.UUID(int=self._rng.getrandbits(128)))
        self.steps.append([what, site, id])
        try:
            answer = getattr(self, f'_{what.replace(" ", "_")}')(
                self._sites[site], id
            )
        except webob.exc.HTTPServiceUnavailable as error:
            self.steps[-1].append(error.explanation[:200])
            return False
        self.steps[-1].append(answer)
        return True

    def _create(self, site, id):
        name = f'name {next(self._numbers)}'
        image = self._images[id] = Image({name}, None)
        site.image_create(
            ADMIN, {'id': id, 'status': 'queued', 'name': name, 'owner': 'one'}
        )
        image.exists = True
        return name

    def _rename(self, site, id):
        image, name = self._images[id], f'name {next(self._numbers)}'
        image.names.add(name)
        try:
            site.image_update(ADMIN, id, {'name': name})
        except exception.ImageNotFound:
            image.names.remove(name)
            image.check(None)
            return None
        if image.exists is False:
            raise Wrong('a deleted image was changed')
        image.names = {name}
        return name

    def _race(self, site, id):
        """Rename at two sites at once: either name is right, but from then on
        the same one everywhere."""
        image, there = self._images[id], self._images[id].exists
        others = [other for other in self._sites if other is not site]
        names = {
            f'name {next(self._numbers)}': each
            for each in (site, self._rng.choice(others))
        }

        def rename(name):
            try:
                names[name].image_update(ADMIN, id, {'name': name})
            except webob.exc.HTTPServiceUnavailable:
                return None
            except exception.ImageNotFound:
                return False
            return True

        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            done = list(pool.map(rename, names))
        if there is not None and (not there) in done:
            raise Wrong(f'there: {there}, renamed: {done}')
        image.names = (
            image.names | set(names) if True not in done else set(names)
        )
        if done == [True, True]:
            image.names = {self._show(site, id)}
        return done

    def _delete(self, site, id):
        image = self._images[id]
        there, image.exists = image.exists, image.exists and None
        try:
            site.image_destroy(ADMIN, id)
        except exception.ImageNotFound:
            image.exists = there
            image.check(None)
            return None
        if there is False:
            raise Wrong('a deleted image was deleted')
        image.exists = False
        return 'deleted'

    def _show(self, site, id):
        name = None
        with contextlib.suppress(exception.ImageNotFound):
            name = site.image_get(ADMIN, id)['name']
        self._images[id].check(name)
        return name

    def _list_all(self, site, _):
        found = dict(self._list(site, _, None))
        lacking = [
            id
            for id, image in self._images.items()
            if image.exists and id not in found
        ]
        if lacking:
            raise Wrong(f'not listed: {lacking}')
        return found

    def _list(self, site, _, limit=3):
        found = [
            (row['id'], row['name'])
            for row in site.image_get_all(
                ADMIN, {'deleted': False}, limit=limit
            )
        ]
        if len(dict(found)) < len(found):
            raise Wrong(f'twice in one list: {found}')
        for id, name in found:
            if id in self._images:  # not of an earlier history
                self._images[id].check(name)
        return found

    # -- what befalls the cluster -------------------------------------------
    def _any(self, among=range(NODES)):
        return self._rng.choice(list(among)) if among else None

    def _kill(self):
        node = self._any()
        self._cluster.kill(node)
        return node

    def _start(self):
        node = self._any(self._cluster.ring.killed)
        self._cluster.start(node)
        return node

    def _pause(self):
        self._cluster.ring.hung = {self._any()}
        return self._cluster.ring.hung

    def _resume(self):
        self._cluster.ring.hung = set()

    def _cut(self):
        self._cluster.ring.apart = set(
            self._rng.sample(range(NODES), self._rng.randint(1, 2))
        )
        return self._cluster.ring.apart

    def _heal(self):
        self._cluster.ring.apart = set()

    def _hand_off(self):
        with self._cluster.lock:
            self._cluster.ring.hand_off()

    def _lose(self):
        self._cluster.ring.loses = not self._cluster.ring.loses
        return self._cluster.ring.loses

    def _silence(self):
        self._cluster.silent = set() if self._cluster.silent else {self._any()}
        return self._cluster.silent

    def _wait(self):
        """Let the time pass for which engines avoid what failed."""
        for site in self._sites:
            cluster = site.records.backend._clusters.get()
            cluster.no_lists_until = 0
            for node in cluster.nodes:
                node.bad_until = 0

    def _recover(self):
        """Put all nodes in order; nothing is handed off yet."""
        if self._cluster is None:
            return
        self._cluster.start(*range(NODES))
        ring = self._cluster.ring
        ring.hung, ring.apart, ring.loses = set(), set(), False
        self._cluster.silent = set()
        self._wait()
        self.steps.append(['recovered'])
