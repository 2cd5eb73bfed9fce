# SPDX-License-Identifier: Apache-2.0
"""Short histories that pass, and that fail if a rule is removed."""

import time

import pytest

from glance_geo.core.records import (
    authority,
    collisions,
    resolution,
    trash,
    uploads,
    versions,
)
from glance_geo.core.records.observed_time import START_US, ObservedTime
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls import rows
from glance_geo.db.records import observed_clock
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.cluster.membership import nodes_at
from glance_geo.replication.placement import monitor
from glance_geo.replication.sync import backlog
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.model import history
from tests.model.known_faults import FIXED_FAULTS, KNOWN_FAULTS, short, step
from tests.model.ledger import Violation

_THEFT = short(
    step('create rennes', protected=True),
    'steal nantes',
    'misuse_api nantes',
    'send_messages nantes',
    'report_false_replicas nantes',
    'forge_records nantes',
    seed=2,
)


_CONCURRENT_EDITS = short(
    'create rennes',
    step('edit rennes', field='tag', value=True),
    step('edit rennes', field='member', value=True),
    step(
        'edit_concurrently rennes',
        other='nantes',
        color=('red', 'green', 'blue', 'blue'),
        min_disk=(1, 2, 3, 2),
        visibility=('public', 'public', 'private', 'private'),
        tag=(False, True, False, False),
        member=(False, False, False, True),
    ),
    step('toggle_namespace paris', other='rennes', count=3),
)


def test_a_thief_is_contained():
    history.run(_THEFT, KNOWN_FAULTS)


def test_concurrent_edits_follow_the_merge_rules():
    history.run(_CONCURRENT_EDITS, KNOWN_FAULTS)


def _show_the_latest(field, siblings, resolve=resolution.resolve):
    return resolve('name' if field == 'visibility' else field, siblings)


def _drop_displaced(local, incoming, reconcile=collisions.reconcile):
    return reconcile(local, incoming)[:1]


def _home_of(record):
    home = resolved_values(record).get('home')
    return home or (record.creation and record.creation.site)


def _is_not_older(first, second):
    return not versions._is_later(second, first)


def _wall_time(*_):
    return ObservedTime(START_US + time.time_ns() // 1000)


_NO_TRASH = trash, 'is_kept', lambda *_: False
_RIGHTS_OF_THE_HOME = authority, 'origin_of', _home_of
_ALL_RIGHTS = authority, 'denials', lambda *_: {}
_WALL_CLOCK = observed_clock, '_parse', _wall_time
_FIRST_ARRIVAL_WINS = versions, '_supersedes', _is_not_older
_ANY_UPLOAD_WINS = uploads, 'keep_first', lambda merged, _: merged
_LATEST_VISIBILITY = resolution, 'resolve', _show_the_latest
_NO_CONFLICTS = rows, 'conflicts', lambda *_: {}
_NO_DISPLACEMENT = collisions, 'reconcile', _drop_displaced
_SLOW_ALERTS = monitor, '_GRACE_SECONDS', 600
_ALL_NODES_COUNT = retirement, 'lasting_nodes', lambda s, _: {*nodes_at(s)}
_NO_TEST_WRITES = ChunkStore, 'probe', lambda _: None
_HASTY_ALERTS = backlog, '_follow', lambda *_: backlog._Backlog({}, 1, -1e9)


@pytest.mark.parametrize(
    'bug, steps, violation',
    [
        pytest.param(
            _NO_TRASH,
            FIXED_FAULTS['each replica left the trash to the others'],
            'rule 1',
            id='a deleted image is an ordinary image',
        ),
        pytest.param(
            _RIGHTS_OF_THE_HOME,
            FIXED_FAULTS['an upload gave rights to an edge site'],
            'rule 2',
            id='rights never move to an edge site',
        ),
        pytest.param(
            _ALL_RIGHTS,
            _THEFT,
            'rule 2: a thief',
            id='receivers judge the changes of an edge site',
        ),
        pytest.param(
            _WALL_CLOCK,
            FIXED_FAULTS['a clock jump emptied the trash'],
            'rule 1',
            id='a clock alone does not empty the trash',
        ),
        pytest.param(
            _WALL_CLOCK,
            FIXED_FAULTS['a clock jump removed a deleted image from a backup'],
            'rule 3',
            id='a clock alone does not prune a backup',
        ),
        pytest.param(
            _ANY_UPLOAD_WINS,
            FIXED_FAULTS['a second upload replaced the first'],
            'P4',
            id='the first upload stays',
        ),
        pytest.param(
            _FIRST_ARRIVAL_WINS,
            short(
                step('create rennes', placement='three replicas'),
                'partition nantes',
                'rename rennes',
                'rename nantes',
            ),
            'P4',
            id='acceptance does not depend on the arrival order',
        ),
        pytest.param(
            _LATEST_VISIBILITY,
            _CONCURRENT_EDITS,
            'P4: concurrent edits',
            id='the narrower visibility wins',
        ),
        pytest.param(
            _NO_CONFLICTS,
            _CONCURRENT_EDITS,
            'P4: exactly the concurrent values',
            id='concurrent values are kept',
        ),
        pytest.param(
            _NO_DISPLACEMENT,
            _CONCURRENT_EDITS,
            'P4: each namespace',
            id='a displaced namespace is kept',
        ),
        pytest.param(
            _ALL_NODES_COUNT,
            FIXED_FAULTS['a retirement relied on a site that was down'],
            'P8: a removal relies only on reachable nodes',
            id='only reachable nodes make an image safe',
        ),
        pytest.param(
            _SLOW_ALERTS,
            short('create rennes', 'lose_site rennes'),
            'P9: health reports a bad answer',
            id='health notices a lost image in time',
        ),
        pytest.param(
            _NO_TEST_WRITES,
            short('create rennes', 'unmount_disk rennes'),
            'P9: health tells whether a node can write',
            id='health notices a missing disk',
        ),
        pytest.param(
            _HASTY_ALERTS,
            short(step('cut_link rennes', other='paris')),
            'P9: health raises no false alarm',
            id='health is OK while writes take another path',
        ),
    ],
)
def test_the_removal_of_a_rule_is_detected(
    monkeypatch, impatient, bug, steps, violation
):
    monkeypatch.setattr(*bug)
    with pytest.raises(Violation, match=f'^{violation}'):
        history.run(steps, KNOWN_FAULTS)


def test_a_site_that_drops_replicated_images_is_detected(
    monkeypatch, impatient
):
    merge = RecordStore._merge
    monkeypatch.setattr(
        RecordStore,
        '_merge',
        lambda self, record, *rest: (
            (self.site, record.kind) == ('nantes', 'image')
            or merge(self, record, *rest)
        ),
    )
    steps = short('create rennes')
    with pytest.raises(Violation, match=r'^P4: '):
        history.run(steps, KNOWN_FAULTS)
