# SPDX-License-Identifier: Apache-2.0
"""Under any Riak node failure, responses are correct or 503 (P1, P4).

Sites create, rename, delete, show and list images while nodes are killed,
hang, lose messages and are partitioned. ``studylib.history.checker`` checks
the responses. A list may omit images during a fault, but not after it.
"""

import concurrent.futures
import contextlib
import functools
import itertools
import os
import random
import time
import uuid

import pytest
import webob.exc
from glance.common import exception
from studylib.history import checker
from studylib.history.events import OK, UNKNOWN, Event

from glance_geo.core import errors
from glance_geo.core.records.clock import HybridClock
from glance_geo.db import api
from tests.support.harness.tiers import variants
from tests.support.records.callers import ADMIN
from tests.support.riak.external import CONTROL, faulty_cluster
from tests.support.riak.nemesis import FAULTS, Nemesis
from tests.support.servers import metadata_backends
from tests.support.servers.servers import until

pytestmark = pytest.mark.faults

STEPS = 60
# The Riak model hides expired tombstones but still scans them. After thousands
# of histories on one cluster, a key scan can exceed the clients' timeout.
HISTORIES_PER_CLUSTER = 100
# The Riak nodes that each site connects to.
SITES = {'paris': (0, 1), 'rennes': (2, 3, 4), 'nantes': (4,)}
# The relative frequency of each method of ``Clients``.
REQUESTS = {
    'create': 3,
    'rename': 5,
    'race': 2,
    'delete': 1,
    'show': 6,
    'list': 2,
}


def _shown(row):
    """Return an image as ``Event.shown``, with its name as the note."""
    return row and {
        'status': row['status'],
        'checksum': None,
        'tags': [],
        'notes': [row['name']],
    }


class Clients:
    """Calls the data APIs of the sites, and records the history."""

    def __init__(self, sites, rng):
        self.history, self.images = [], []
        self._sites, self._rng = sites, rng
        self._names = map('name-{}'.format, itertools.count())

    def _record(self, kind, site, id, began, outcome=OK, **details):
        ended = time.monotonic()
        self.history.append(
            Event(kind, site, id, began, ended, outcome, **details)
        )

    def _call(self, site, id, writes, function, *arguments):
        """Record a call's writes, and its response as a read.

        :param writes: the value of each kind of event that the call causes
        """
        began, outcome, row = time.monotonic(), OK, None
        try:
            row = getattr(self._sites[site], function)(ADMIN, *arguments)
        except exception.ImageNotFound:
            writes = {}
        except webob.exc.HTTPServiceUnavailable:
            outcome = UNKNOWN
        for kind, value in writes.items():
            self._record(kind, site, id, began, outcome, value=value)
        self._record('show', site, id, began, outcome, shown=_shown(row))

    def create(self, site, _):
        id = str(uuid.UUID(int=self._rng.getrandbits(128)))
        self.images.append(id)
        name = next(self._names)
        values = {'id': id, 'status': 'queued', 'name': name, 'owner': 'one'}
        writes = {'create': None, 'set': name}
        self._call(site, id, writes, 'image_create', values)

    def rename(self, site, id):
        name = next(self._names)
        self._call(site, id, {'set': name}, 'image_update', id, {'name': name})

    def race(self, _, id):
        """Rename an image at two sites concurrently."""
        sites = self._rng.sample(list(SITES), 2)
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            list(pool.map(self.rename, sites, (id, id)))

    def delete(self, site, id):
        self._call(site, id, {'delete': None}, 'image_destroy', id)

    def show(self, site, id):
        self._call(site, id, {}, 'image_get', id)

    def _list(self, site, limit):
        rows = self._sites[site].image_get_all(
            ADMIN, {'deleted': False}, limit=limit
        )
        by_id = {row['id']: row for row in rows}
        assert len(by_id) == len(rows), f'a list repeats an image: {rows}'
        return by_id

    def list(self, site, _):
        began = time.monotonic()
        with contextlib.suppress(webob.exc.HTTPServiceUnavailable):
            for id, row in self._list(site, 3).items():
                if id in self.images:  # Others are from earlier histories.
                    self._record('show', site, id, began, shown=_shown(row))

    def read_final_state(self, site):
        """List and show all images; return False after a 503."""
        began = time.monotonic()
        try:
            rows = self._list(site, None)
        except webob.exc.HTTPServiceUnavailable:
            return False
        for id in self.images:
            self.show(site, id)
            if self.history[-1].outcome != OK:
                return False
        for id in self.images:
            self._record('final', site, id, began, shown=_shown(rows.get(id)))
        return True


def _when_available(function, *arguments):
    """Repeat a call, whose short timeout a busy machine can exceed."""

    def attempt():
        with contextlib.suppress(errors.BackendUnavailable):
            return [function(*arguments)]

    return until(attempt, what=function.__name__)[0]


@contextlib.contextmanager
def open_sites(url=None, options=''):
    """Yield the data API of each site, and the cluster if it can fail.

    :param url: URL of a real Riak to use without faults
    :param options: additional URL options for a cluster that can fail
    """
    # A shared clock gives the later of two writes the later timestamp.
    clock = HybridClock(lambda: time.time_ns() // 1_000_000)
    options = f'timeout={1 if CONTROL else 0.1}{options}'
    with contextlib.ExitStack() as stack:
        cluster = None if url else stack.enter_context(faulty_cluster())
        sites = {}
        for name, nodes in SITES.items():
            address = url or cluster.url(*nodes, options=options)
            sites[name] = _when_available(api.load, address, name)
            sites[name].records.clock = clock
            stack.callback(sites[name].close)
        yield sites, cluster


def run_history(sites, cluster, seed):
    """Run random steps, recover, and return the violations and the steps."""
    rng, steps = random.Random(seed), []
    for site in sites.values():
        _when_available(site.reset)
    backends = [site.records.backend for site in sites.values()]
    clients, nemesis = Clients(sites, rng), Nemesis(cluster, backends, rng)
    weights = REQUESTS | (FAULTS if cluster else {})
    clients.create('paris', None)
    for name in rng.choices(list(weights), list(weights.values()), k=STEPS):
        if name in FAULTS:
            steps.append((name, getattr(nemesis, name)()))
        else:
            site, id = rng.choice(list(SITES)), rng.choice(clients.images)
            getattr(clients, name)(site, id)
            steps.append((name, site, id))
    if cluster:
        nemesis.recover()
    keys = [f'image/{id}' for id in clients.images]
    until(lambda: not backends[0].propagate(keys), what='all copies')
    for site in sites:
        read = functools.partial(clients.read_final_state, site)
        until(read, what='responses after the recovery')
    return checker.violations(clients.history, is_shared=True), steps


@pytest.mark.parametrize('count', variants((8, 2000), (8,)))
def test_p4_responses_are_correct_or_503(tmp_path, rng, count):
    seeds = [rng.getrandbits(32) for _ in range(count)]
    real = not CONTROL and os.environ.get('GLANCE_GEO_TEST_RIAK')
    url = real and metadata_backends.url('riak', tmp_path)
    for start in range(0, len(seeds), HISTORIES_PER_CLUSTER):
        with open_sites(url) as (sites, cluster):
            for seed in seeds[start : start + HISTORIES_PER_CLUSTER]:
                violations, steps = run_history(sites, cluster, seed)
                assert not violations, f'seed {seed}: {steps}'


@pytest.mark.skipif(bool(CONTROL), reason='needs the worst order of responses')
def test_checker_detects_anomalies_with_default_quorums():
    """Riak's defaults allow both incomplete lists and wrong reads. Search the
    histories for a wrong read.
    """
    with open_sites(options='&pr=0&pw=0') as (sites, cluster):
        assert any(
            violation.text.startswith('show')
            for seed in range(20)
            for violation in run_history(sites, cluster, seed)[0]
        )
