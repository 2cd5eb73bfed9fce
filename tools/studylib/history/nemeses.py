# SPDX-License-Identifier: Apache-2.0
"""Faults that are injected while clients work.

Each nemesis is a generator that starts its fault, yields while the fault
lasts, and ends it. Some yield several times.
"""

import contextlib
import itertools
import shutil
import signal

from geolab import clocks, galera

from studylib.history.events import Event

SITES = ('paris', 'rennes', 'nantes')
SMALL_DISK = 'nantes'
"""The site whose disk can be filled."""
_DAY = 86_400


def partition(lab, rng, recorder):
    """One site loses all links."""
    site = rng.choice(SITES)
    lab.isolate(site)
    began = recorder.now()
    yield
    # A shared database can commit a write that was under way at the cut.
    if lab.state['metadata'] != galera.SHARED:
        recorder.history.append(Event('cut', site, '', began, recorder.now()))
    lab.heal()


def independent(lab, rng, recorder):
    """Cut or restore each link independently, twice."""
    for _ in range(2):
        for pair in itertools.combinations(SITES, 2):
            rng.choice((lab.cut, lab.cut, lab.heal))(*pair)
        yield
    lab.heal()


def one_way(lab, rng, recorder):
    """Drop the packets of some links in one direction."""
    for pair in rng.sample(list(itertools.permutations(SITES, 2)), 2):
        lab.cut(*pair, one_way=True)
    yield
    lab.heal()


def clock(lab, rng, recorder):
    """Shift all clocks by up to a day, and disconnect one site.

    The partition causes conflicts that the timestamps have to resolve.
    """
    for site in SITES:
        clocks.set_ahead(
            lab.directory / site / 'etc', rng.randint(-_DAY, _DAY)
        )
    yield from partition(lab, rng, recorder)
    for site in SITES:
        clocks.set_ahead(lab.directory / site / 'etc', 0)


def _roles(lab):
    """Return the roles of a site's processes, in the order of their start."""
    servers = dict.fromkeys(galera.NODES_PER_SITE, [galera.ROLE])
    servers['redis'] = ['redis']
    return [*servers.get(lab.state['metadata'], ()), 'agent', 'glance-api']


def hang(lab, rng, recorder):
    """Suspend the database server of a site, or its agent if it has none."""
    site, role = rng.choice(SITES), _roles(lab)[0]
    lab.send_signal(site, role, signal.SIGSTOP)
    yield
    lab.send_signal(site, role, signal.SIGCONT)


def kill(lab, rng, recorder):
    """Some or all processes of a site get SIGKILL."""
    site = rng.choice(SITES)
    roles = _roles(lab)
    killed = rng.sample(roles, rng.randint(1, len(roles)))
    for role in killed:
        lab.kill(site, role)
    yield
    for role in sorted(killed, key=roles.index):
        lab.start(site, role)


def disk_full(lab, rng, recorder):
    """Fill a site's disk completely."""
    ballast = lab.directory / SMALL_DISK / 'ballast'
    with (
        contextlib.suppress(OSError),
        open('/dev/zero', 'rb') as zeros,
        open(ballast, 'wb') as file,
    ):
        shutil.copyfileobj(zeros, file)
    yield
    ballast.unlink()
    # Redis exits if it cannot sync its log. In production systemd restarts it.
    if lab.state['metadata'] == 'redis':
        lab.kill(SMALL_DISK, 'redis')
        lab.start(SMALL_DISK, 'redis')


def bit_flip(lab, rng, recorder):
    """Flip a bit near the end of each pack, which holds the active images."""
    for site in rng.sample(SITES, 2):
        for pack in sorted((lab.directory / site).glob('chunks/packs/*.pack')):
            with (
                contextlib.suppress(FileNotFoundError),
                open(pack, 'r+b') as file,
            ):
                size = file.seek(0, 2)
                place = file.seek(max(0, size - rng.randint(1, 20_000)))
                for byte in file.read(1):
                    file.seek(place)
                    file.write(bytes([byte ^ 1 << rng.randrange(8)]))
        yield


def membership(lab, rng, recorder):
    """Add a site, and kill and retire the previously added site.

    A link between two other sites is cut meanwhile.
    """
    by, other = rng.sample(SITES, 2)
    lab.cut(by, other)
    if (last := list(lab.sites)[-1]) not in SITES:
        lab.kill(last, 'agent')
        lab.kill(last, 'glance-api')
        lab.run_geo(other, 'site', 'retire', last, '--force')
    lab.join(f'new{len(lab.sites)}', by)
    yield
    lab.heal()


ALL = {
    each.__name__.replace('_', '-'): each
    for each in (
        partition,
        independent,
        one_way,
        clock,
        kill,
        hang,
        disk_full,
        bit_flip,
        membership,
    )
}
