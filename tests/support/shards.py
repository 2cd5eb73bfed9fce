# SPDX-License-Identifier: Apache-2.0
"""The shards of the long suite: ``make test-long SHARD=name`` runs one.

Run this file to list the shards, or with a name to check that name. The
Makefile does so before it installs anything, so this module must import
only the standard library.
"""

import sys
from typing import NamedTuple


class Shard(NamedTuple):
    """A part of the long suite that takes at most 45 minutes on two cores.

    :ivar prefixes: the beginnings of pytest node ids, relative to ``tests/``
    """

    name: str
    summary: str
    prefixes: tuple[str, ...]


def _series(name: str) -> Shard:
    module = 'releases/test_series.py'
    return Shard(
        f'release-{name}',
        f'OpenStack {name} from PyPI, with its pinned libraries',
        (
            f'{module}::test_a_series_serves[{name}-',
            f'{module}::test_installing_and_removing_change_nothing_of_the_cloud[{name}]',
        ),
    )


def _histories(*families: str) -> tuple[str, ...]:
    test = 'test_p4_nothing_acknowledged_is_lost_for_long'
    return tuple(
        f'histories/test_histories.py::{test}[{family}' for family in families
    )


def _nemeses(*names: str) -> tuple[str, ...]:
    test = 'faults/test_nemeses.py::test_p1_p2_p4_hold_in_ten_runs'
    return tuple(f'{test}[{name}]' for name in names)


SHARDS = (
    Shard(
        'core',
        'unit, property and conformance tests with new seeds',
        ('unit/', 'property/', 'conformance/'),
    ),
    Shard(
        'lists',
        "generated image lists, compared with Glance's SQL backend",
        ('property/test_image_lists_match_stock.py',),
    ),
    Shard('histories', 'generated histories of writes', ('histories/',)),
    Shard(
        'recovery-histories',
        'generated histories with restored, rolled back and retired sites',
        _histories('restores', 'rollbacks', 'renewals', 'retirement'),
    ),
    Shard('glance', "Glance's own suites on every backend", ('glance/',)),
    Shard('hostile', 'malicious tenants and sites', ('hostile/',)),
    Shard('integration', 'agents and simulated clouds', ('integration/',)),
    Shard(
        'feature-mix',
        'drain, eviction, trash, backup and adoption in random order',
        ('integration/test_feature_mix.py',),
    ),
    Shard('functional', 'labs of real processes', ('functional/',)),
    Shard('storage-faults', 'kills, power cuts and damage', ('faults/',)),
    Shard(
        'riak-faults',
        'generated faults of a simulated Riak cluster',
        ('faults/test_riak_histories.py',),
    ),
    Shard(
        'transfer-faults',
        'real and simulated faults while images are transferred',
        ('faults/test_transfers.py', 'faults/test_simulated_transfers.py'),
    ),
    Shard(
        'simulation',
        'complete agents under seeded faults, in simulated time',
        ('faults/test_simulated_cloud.py',),
    ),
    Shard(
        'placement-faults',
        'faults of real processes while replicas are placed',
        ('faults/test_placement.py',),
    ),
    Shard(
        'network-nemeses',
        'client histories under partitions and clock jumps',
        _nemeses('partition', 'independent', 'one-way', 'clock'),
    ),
    Shard(
        'node-nemeses',
        'client histories under kills, disk faults and membership changes',
        _nemeses('kill', 'disk-full', 'bit-flip', 'membership'),
    ),
    Shard('nova', "Nova's and Cinder's image code", ('consumers/',)),
    Shard('bench', 'tools/bench', ('functional/test_bench.py',)),
    Shard('evaluation', 'tools/study', ('functional/test_evaluation.py',)),
    Shard(
        'deployment',
        'the operator guide, containers and real Debian images',
        (
            'functional/test_operator_guide.py',
            'functional/test_containers.py',
            'functional/test_real_images.py',
        ),
    ),
    Shard(
        'deployment-tools',
        'the Ansible role on fresh machines, and the files for kolla',
        ('functional/test_ansible_role.py', 'functional/test_kolla.py'),
    ),
    Shard(
        'packages',
        'wheels, source distributions and Debian packages, built without git',
        ('releases/test_packages.py',),
    ),
    *map(_series, ('2025.1', '2025.2', '2026.1', '2026.2')),
    Shard(
        'release-debian',
        "Debian 13's Glance packages",
        ('releases/test_debian.py',),
    ),
    Shard(
        'release-mixed',
        'several Glance releases in one cloud',
        ('releases/test_mixed.py',),
    ),
)
NAMES = tuple(shard.name for shard in SHARDS)


def shards_of(node_id: str) -> list[str]:
    """Return the names of the shards with the longest prefix of a test's id.

    ``tests/unit/test_suites.py`` checks that there is exactly one for every
    test of the long suite.
    """
    relative_id = node_id.removeprefix('tests/')
    matches = [
        (len(prefix), shard.name)
        for shard in SHARDS
        for prefix in shard.prefixes
        if relative_id.startswith(prefix)
    ]
    longest = max((length for length, _ in matches), default=0)
    return [name for length, name in matches if length == longest]


def main(name: str = '') -> None:
    """Exit with status 1 and a list of the shards, unless ``name`` is one."""
    if name in NAMES:
        return
    problem = f'there is no shard "{name}"' if name else 'no shard was given'
    listing = '\n'.join(f'  {s.name:20}{s.summary}' for s in SHARDS)
    sys.exit(
        f'Error: {problem}. Run "make test-long SHARD=name" with one of '
        f'these names:\n\n{listing}\n'
    )


if __name__ == '__main__':
    main(*sys.argv[1:])
