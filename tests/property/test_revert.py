# SPDX-License-Identifier: Apache-2.0
"""P4, P7: reverting a removed site removes its writes, and no others, at all
sites and in any sync order.
"""

import itertools

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    rule,
    run_state_machine_as_test,
)

from glance_geo.core.records import codec, revert
from glance_geo.core.records.record import NO_SITE, REMOVED
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import site_writes
from tests.property.sync import pull
from tests.support.record_histories import changes

EVIL = 'nantes'
HONEST = ('paris', 'rennes', 'lyon')
RECORDS = tuple((kind, id) for kind in ('image', 'namespace') for id in 'ij')
#: Fields that keep no value of a reverted site, unless the record is deleted.
REVERTED_FIELDS = {
    'image': (
        'name',
        'visibility',
        'prop:os',
        'tag:red',
        'member:blue',
        'updated_at',
    ),
    'namespace': ('visibility', 'updated_at'),
}
INITIAL_FIELDS = {
    'image': {
        'owner': 'p',
        'data': {'status': 'queued'},
        'home': 'x',
        'created_at': 1,
        'updated_at': 1,
        'visibility': 'public',
    },
    'namespace': {
        'id': 5,
        'owner': 'p',
        'created_at': 1,
        'updated_at': 1,
        'deleted': False,
    },
}


def is_deleted(record):
    """Return whether the record is deleted or pending deletion by the
    scrubber.
    """
    values = resolved_values(record)
    return bool(
        values.get('deleted') or (values.get('deletion') or {}).get('deleted')
    )


class RevertMachine(RuleBasedStateMachine):
    """Sites write and sync; one site is hostile and is eventually blocked."""

    @initialize()
    def start(self):
        self.sites = {
            site: RecordStore(MemoryBackend(), site)
            for site in (*HONEST, EVIL)
        }
        self.is_blocked = False
        #: (creation, field, dot) of the writes of honest sites, and of
        #: replaced values
        self.acknowledged, self.replaced = set(), set()
        for site, (kind, id) in zip(
            (EVIL, 'paris', 'paris'), RECORDS, strict=False
        ):
            self.sites[site].create(
                kind, id, lambda present, kind=kind: INITIAL_FIELDS[kind]
            )
        self.heal(list(self.sites.values()))

    @rule(
        site=st.sampled_from((*HONEST, EVIL, EVIL)),
        record=st.sampled_from(RECORDS),
        change=changes(),
    )
    def write(self, site, record, change):
        self.write_at(site, record, change)

    @rule(
        site=st.sampled_from(HONEST),
        record=st.sampled_from(RECORDS),
        change=changes(),
        to=st.sampled_from(HONEST),
    )
    def write_concurrently(self, site, record, change, to):
        """Write the same change concurrently at an honest site and at the
        hostile site.
        """
        for writer in (site, EVIL):
            self.write_at(writer, record, change)
        self.sync(to, EVIL)

    def write_at(self, site, record, change):
        kind, id = record
        store = self.sites[site]
        before = store.get(kind, id)
        if (
            site == EVIL
            and self.is_blocked
            or (
                before is not None
                and index_terms.deletion_time(before) is not None
            )
        ):
            return
        if before is None:
            change = {**INITIAL_FIELDS[kind], **change}
        if change.get('deletion') not in (None, REMOVED):
            change = {
                **change,
                'deletion': {
                    **change['deletion'],
                    'deleted_at': 1,
                    'seen': dict(before.context) if before else {},
                },
            }
        after = store.update(kind, id, lambda present: change)
        # Key collisions between images are covered by another test.
        for field, value in change.items():
            if before is not None:
                self.replaced |= {
                    (after.creation, field, dot)
                    for dot in before.fields.get(field, ())
                }
            if site != EVIL and value is not REMOVED:
                self.acknowledged |= {
                    (after.creation, field, dot) for dot in after.fields[field]
                }

    @rule(
        to=st.sampled_from((*HONEST, EVIL)),
        source=st.sampled_from((*HONEST, EVIL)),
    )
    def exchange(self, to, source):
        self.sync(to, source)

    def sync(self, to, source):
        if to != source and not (self.is_blocked and EVIL in (to, source)):
            pull(self.sites[to], self.sites[source])

    @rule()
    def block_hostile_site(self):
        self.is_blocked = True

    @rule(site=st.sampled_from(HONEST))
    def revert_hostile_site(self, site):
        if self.is_blocked:
            self.revert_at(self.sites[site])

    def revert_at(self, store):
        for record in list(store.everything()):
            done = site_writes.revert_in_record(store, record.key, EVIL)
            after = store.get(record.kind, record.id)
            # A second revert changes nothing.
            again = site_writes.revert_in_record(store, record.key, EVIL)
            assert all(row.effect == revert.STAYS for row in again)
            assert len(again) <= len(done)
            assert store.get(record.kind, record.id) == after

    def teardown(self):
        if not hasattr(self, 'sites'):
            return
        self.is_blocked = True
        honest = [self.sites[site] for site in HONEST]
        self.heal(honest)
        self.revert_at(honest[0])
        self.heal(honest)
        states = [
            {record.key: codec.encode(record) for record in store.everything()}
            for store in honest
        ]
        assert states[0] == states[1] == states[2]
        stored = set()
        for record in honest[1].everything():
            stored |= {
                (record.creation, field, dot)
                for field, siblings in record.fields.items()
                for dot in siblings
                if not dot[0].startswith(NO_SITE)
            }
            assert all(
                row.effect == revert.STAYS
                for row in site_writes.find_in_record(record, EVIL)
            ), record
            assert is_deleted(record) or not any(
                dot[0].startswith(f'{EVIL}.')
                for field in REVERTED_FIELDS[record.kind]
                for dot in record.fields.get(field, ())
            ), record
        assert not self.acknowledged - self.replaced - stored

    @staticmethod
    def heal(stores):
        for _ in range(2):
            for to, source in itertools.permutations(stores, 2):
                pull(to, source)


@pytest.mark.generated
def test_p4_revert_removes_only_the_removed_sites_writes_at_all_sites():
    run_state_machine_as_test(
        RevertMachine,
        settings=settings(
            max_examples=150, stateful_step_count=25, deadline=None
        ),
    )
