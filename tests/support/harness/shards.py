# SPDX-License-Identifier: Apache-2.0
"""The shards of the long suite: ``make test-long SHARD=name`` runs one.

Run this file to list the shards, or with a name to check that name. The
Makefile does so before it installs anything, so this module must import
only the standard library.
"""

import sys
from typing import NamedTuple


class Shard(NamedTuple):
    """A part of the long suite.

    :ivar minutes: an estimate of the duration on two idle cores
    :ivar paths: directories and modules, relative to ``tests/``
    :ivar marker: if set, a test below ``tests/functional`` needs this marker
    :ivar release_only: whether the shard is needed only before a release
    """

    name: str
    minutes: int
    summary: str
    paths: tuple[str, ...]
    marker: str = ''
    release_only: bool = False


SHARDS = (
    Shard(
        'model',
        35,
        'the whole product under random operations and faults',
        ('model/',),
    ),
    Shard(
        'metadata',
        20,
        'property tests and other unit tests with new seeds',
        ('unit/',),
    ),
    Shard(
        'tools',
        30,
        'the lab, tools/bench, tools/study and its consistency checks',
        ('functional/tools/', 'functional/lazy_boot/test_demo_boot.py'),
        release_only=True,
    ),
    Shard(
        'deployment',
        45,
        'the guide, containers, Ansible, kolla, packages, Nova, Horizon, Ceph',
        (
            'functional/consumers/',
            'functional/deployment/',
            'functional/images/test_real_images.py',
            'functional/lazy_boot/test_nova_lazy_boot.py',
            'releases/test_packages.py',
        ),
        release_only=True,
    ),
    Shard(
        'releases',
        40,
        'Glance 30 to 33, Debian 13, and mixed releases',
        ('releases/',),
        release_only=True,
    ),
    Shard(
        'faults',
        25,
        'kills, power cuts, damage, failing links',
        ('functional/',),
        marker='faults',
    ),
    Shard(
        'backends',
        40,
        "Glance's own suites and real sites, on every backend",
        ('conformance/', 'glance/', 'functional/'),
        marker='real_servers',
    ),
    Shard(
        'agents',
        25,
        'replication, and malicious tenants and sites',
        ('functional/',),
    ),
)
"""A test belongs to the first shard that matches it."""
BY_NAME = {shard.name: shard for shard in SHARDS}


def shard_of(node_id: str, markers: set[str]) -> str | None:
    """Return the name of a test's shard, or None if it has none."""
    is_functional = node_id.startswith('tests/functional/')
    for shard in SHARDS:
        if is_functional and shard.marker and shard.marker not in markers:
            continue
        if node_id.removeprefix('tests/').startswith(shard.paths):
            return shard.name
    return None


def main(name: str = '') -> None:
    """Exit with status 1 and a list of the shards, unless ``name`` is one."""
    if name in BY_NAME:
        return
    problem = f'there is no shard "{name}"' if name else 'no shard was given'
    listing = '\n'.join(
        f'{"*" if shard.release_only else " "} {shard.name:11}'
        f'{shard.minutes:3} min  {shard.summary}'
        for shard in SHARDS
    )
    sys.exit(
        f'Error: {problem}. Run "make test-long SHARD=name" with one of '
        f'these names:\n\n{listing}\n\n* needed only for a release\n'
    )


if __name__ == '__main__':
    main(*sys.argv[1:])
