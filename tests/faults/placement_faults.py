# SPDX-License-Identifier: Apache-2.0
"""Faults to inject into a round of ``placement_rounds``.

Each fault is a generator, as described in ``transfer_faults``.
"""

import shutil
import subprocess
import sys
import time

from glance_geo.store.chunks.directory import RESERVE
from tests.faults.placement_rounds import ZONES
from tests.faults.transfer_faults import flapping, killed, one_way
from tests.support import preloaded
from tests.support.disks import MB, fill
from tests.support.servers import until

_LONGEST = 3.0
_HOUR = 3600
_AGENT = """\
import sys, time
now, now_ns = time.time, time.time_ns
time.time = lambda: now() + {seconds}
time.time_ns = lambda: now_ns() + {seconds} * 10**9
from glance_geo.cmd.agent import main
sys.exit(main())
"""


def _cut(stage, sites, is_cut=True):
    """Partition ``sites`` from the other sites, or heal the partition."""
    for (client, server), link in stage.sites.links.items():
        if (client in sites) != (server in sites):
            link.there.is_cut = link.back.is_cut = is_cut
            if is_cut:
                link.break_connections()


def parted(stage):
    """Partition some sites from the others while all keep working."""
    some = stage.rng.sample(sorted(ZONES), stage.rng.randrange(1, 3))
    _cut(stage, some)
    yield 1.0 + stage.some_seconds(_LONGEST)
    _cut(stage, some, False)


def disk_full(stage):
    """Fill the disk of a site that receives replicas."""
    stage.clients['rennes'].may_fail = True
    directory = stage.sites['rennes'].folder / 'chunks'
    filler = fill(directory, RESERVE + stage.rng.randrange(MB))
    yield stage.some_seconds(_LONGEST)
    filler.unlink()


def two_decide(stage):
    """Partition sites until both sides make placement decisions for the same
    images.
    """
    some = stage.rng.sample(sorted(ZONES), 2)
    _cut(stage, some)
    yield 25.0 + stage.some_seconds(_LONGEST)
    _cut(stage, some, False)


def clocks_apart(stage):
    """Run one agent an hour ahead and another an hour behind."""
    some = stage.rng.sample(sorted(stage.sites.nodes), 2)
    for name, seconds in zip(some, (_HOUR, -_HOUR), strict=True):
        node = stage.sites[name]
        node.kill()
        node.process = subprocess.Popen(
            [
                sys.executable,
                '-c',
                _AGENT.format(seconds=seconds),
                *node.arguments(),
            ]
        )
    for name in some:
        stage.sites[name].wait()
    yield stage.some_seconds(_LONGEST)
    for name in some:
        node = stage.sites[name]
        node.kill()
        node.start()
        node.wait()


def _command(node, *arguments):
    """Run a ``glance-geo`` command on a node."""
    log = node.folder / 'command.log'
    with open(log, 'w') as file:
        process = preloaded.start(
            ['glance-geo', *node.arguments(), *arguments],
            stdout=file,
            stderr=file,
        )
        assert process.wait() == 0, (arguments, log.read_text())


def restored(stage):
    """Wipe the data of a site and restore an older backup."""
    node = stage.sites[stage.rng.choice(sorted(ZONES))]
    client, directory = stage.clients[node.site], node.folder / 'backup'
    shutil.rmtree(directory, ignore_errors=True)
    began = time.monotonic()
    _command(node, 'backup', 'create', directory)
    yield stage.some_seconds(_LONGEST)
    with client.turn:  # its glance-api is stopped, too
        node.kill()
        node.close()
        for lost in (
            *node.folder.glob('metadata.db*'),
            *(node.folder / 'chunks').iterdir(),
        ):
            if lost.is_dir():
                shutil.rmtree(lost)
            else:
                lost.unlink()
        _command(node, 'backup', 'restore', directory)
        for image in client.images:
            # The change may not have reached another site.
            image.is_certain &= image.changed < began
        client.may_fail = True  # until the site has caught up
        node.start()
        node.wait()
    yield stage.some_seconds(_LONGEST)
    until(
        lambda: not node.records.replication.stale_reason,
        120,
        f'{node.site} synced in',
    )


def never_returns(stage):
    """Kill a site for good and retire it from another site."""
    name, other = stage.rng.sample(sorted(ZONES), 2)
    client = stage.clients[name]
    with client.turn:
        client.over.set()
        stage.sites[name].kill()
    stage.gone.add(name)
    for image in client.images:
        image.is_certain = False
    yield stage.some_seconds(_LONGEST)
    _command(stage.sites[other], 'site', 'retire', name, '--force')
    yield stage.some_seconds(_LONGEST)


def retired_while_parted(stage):
    """Retire a site while it and a second site are partitioned away."""
    some = stage.rng.sample(sorted(ZONES), 2)
    other = next(name for name in ZONES if name not in some)
    _cut(stage, some)
    yield stage.some_seconds(_LONGEST)
    _command(stage.sites[other], 'site', 'retire', some[0], '--force')
    client = stage.clients[some[0]]
    client.may_fail = True  # a retired site rejects writes
    yield stage.some_seconds(_LONGEST)
    _cut(stage, some, False)
    yield stage.some_seconds(_LONGEST)
    with client.turn:
        client.over.set()
    stage.gone.add(some[0])
    for image in client.images:
        image.is_certain = False


def two_evict(stage):
    """Set the store limit of two sites below their usage while uploads
    continue.
    """
    some = stage.rng.sample(sorted(ZONES), 2)
    for name in some:
        node = stage.sites[name]
        node.kill()
        node.of_store = 'geo_store_size_limit = 1\n'
        node.start()
    for name in some:
        stage.sites[name].wait()
    for _ in range(4):
        yield stage.some_seconds(_LONGEST / 2)
        for name in some:
            # drops surplus chunks of spread images
            stage.sites[name].collect()
    for name in some:
        node = stage.sites[name]
        node.kill()
        node.of_store = ''
        node.start()
        node.wait()


ALL = (
    parted,
    one_way,
    flapping,
    clocks_apart,
    disk_full,
    killed,
    restored,
    never_returns,
    retired_while_parted,
    two_evict,
)
