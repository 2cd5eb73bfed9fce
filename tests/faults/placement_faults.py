# SPDX-License-Identifier: Apache-2.0
"""What fails while images are placed: each fault by itself, to be plugged into
a round of ``placement_rounds``; see ``transfer_faults``."""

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
    """Part some sites from the others, or bring them together."""
    for (asks, asked), link in stage.sites.links.items():
        if (asks in sites) != (asked in sites):
            link.there.is_cut = link.back.is_cut = is_cut
            if is_cut:
                link.break_connections()


def parted(stage):
    """Some sites reach the others no more, and go on by themselves."""
    some = stage.rng.sample(sorted(ZONES), stage.rng.randrange(1, 3))
    _cut(stage, some)
    yield 1.0 + stage.some_seconds(_LONGEST)
    _cut(stage, some, False)


def disk_full(stage):
    """Something takes the disk of one site, to which others send images."""
    stage.clients['rennes'].may_fail = True
    folder = stage.sites['rennes'].folder / 'chunks'
    taken = fill(folder, RESERVE + stage.rng.randrange(MB))
    yield stage.some_seconds(_LONGEST)
    taken.unlink()


def two_decide(stage):
    """Sites are parted for so long that others decide for those that they
    don't reach; and these decide, too."""
    some = stage.rng.sample(sorted(ZONES), 2)
    _cut(stage, some)
    yield 25.0 + stage.some_seconds(_LONGEST)
    _cut(stage, some, False)


def clocks_apart(stage):
    """One site's agent is an hour ahead, and another's behind."""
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


def _command(node, *words):
    """Run a command of ours at a node, as its operator does."""
    log = node.folder / 'command.log'
    with open(log, 'w') as file:
        done = preloaded.start(
            ['glance-geo', *node.arguments(), *words], stdout=file, stderr=file
        )
        assert done.wait() == 0, (words, log.read_text())


def restored(stage):
    """A site loses its disk, and gets what an older backup has."""
    node = stage.sites[stage.rng.choice(sorted(ZONES))]
    client, folder = stage.clients[node.site], node.folder / 'backup'
    shutil.rmtree(folder, ignore_errors=True)
    began = time.monotonic()
    _command(node, 'backup', 'create', folder)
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
        _command(node, 'backup', 'restore', folder)
        for image in client.images:
            # Others may have had no time to hear of it.
            image.is_certain &= image.changed < began
        client.may_fail = True  # until it has heard of what it missed
        node.start()
        node.wait()
    yield stage.some_seconds(_LONGEST)
    until(lambda: not node.records.stale_reason, 120, f'{node.site} synced in')


def never_returns(stage):
    """A site is lost, and an operator at another one says so."""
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
    """A site is told to leave while it, and another one, can't hear it."""
    some = stage.rng.sample(sorted(ZONES), 2)
    other = next(name for name in ZONES if name not in some)
    _cut(stage, some)
    yield stage.some_seconds(_LONGEST)
    _command(stage.sites[other], 'site', 'retire', some[0], '--force')
    client = stage.clients[some[0]]
    client.may_fail = True  # it hears of it, and takes no more writes
    yield stage.some_seconds(_LONGEST)
    _cut(stage, some, False)
    yield stage.some_seconds(_LONGEST)
    with client.turn:
        client.over.set()
    stage.gone.add(some[0])
    for image in client.images:
        image.is_certain = False


def two_evict(stage):
    """Two sites have room for less than they hold, and more comes."""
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
            stage.sites[name].collect()  # of spread images, each its surplus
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
