# SPDX-License-Identifier: Apache-2.0
"""P4, P7: what a removed site wrote is taken out of the records at all sites
alike, in whatever order they hear of it, and nothing else is."""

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
#: What nothing of a hostile site is left in, as long as the record lives.
GOES = {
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
GIVEN = {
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
    """Say whether it is, or waits for a scrubber."""
    values = resolved_values(record)
    return bool(
        values.get('deleted') or (values.get('deletion') or {}).get('deleted')
    )


class Disowning(RuleBasedStateMachine):
    """Sites write and meet; one is hostile, and at some time shut out."""

    @initialize()
    def start(self):
        self.sites = {
            site: RecordStore(MemoryBackend(), site)
            for site in (*HONEST, EVIL)
        }
        self.shut_out = False
        #: (key, field, dot) of what honest sites wrote, and replaced
        self.told, self.replaced = set(), set()
        for site, (kind, id) in zip(
            (EVIL, 'paris', 'paris'), RECORDS, strict=False
        ):
            self.sites[site].create(
                kind, id, lambda present, kind=kind: GIVEN[kind]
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
    def clash(self, site, record, change, to):
        """Write the same at a site and at the hostile one, at once."""
        for each in (site, EVIL):
            self.write_at(each, record, change)
        self.meet(to, EVIL)

    def write_at(self, site, record, change):
        kind, id = record
        store = self.sites[site]
        before = store.get(kind, id)
        if (
            site == EVIL
            and self.shut_out
            or (
                before is not None
                and index_terms.deletion_time(before) is not None
            )
        ):
            return
        if before is None:
            change = {**GIVEN[kind], **change}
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
        # What an image of the same name loses its key for is another test's.
        for field, value in change.items():
            if before is not None:
                self.replaced |= {
                    (after.creation, field, dot)
                    for dot in before.fields.get(field, ())
                }
            if site != EVIL and value is not REMOVED:
                self.told |= {
                    (after.creation, field, dot) for dot in after.fields[field]
                }

    @rule(
        to=st.sampled_from((*HONEST, EVIL)),
        source=st.sampled_from((*HONEST, EVIL)),
    )
    def exchange(self, to, source):
        self.meet(to, source)

    def meet(self, to, source):
        if to != source and not (self.shut_out and EVIL in (to, source)):
            pull(self.sites[to], self.sites[source])

    @rule()
    def shut_it_out(self):
        self.shut_out = True

    @rule(site=st.sampled_from(HONEST))
    def drop(self, site):
        if self.shut_out:
            self.drop_at(self.sites[site])

    def drop_at(self, store):
        for record in list(store.everything()):
            done = site_writes.revert_in_record(store, record.key, EVIL)
            after = store.get(record.kind, record.id)
            # Once more does no harm, and nothing.
            again = site_writes.revert_in_record(store, record.key, EVIL)
            assert all(row.effect == revert.STAYS for row in again)
            assert len(again) <= len(done)
            assert store.get(record.kind, record.id) == after

    def teardown(self):
        if not hasattr(self, 'sites'):
            return
        self.shut_out = True
        honest = [self.sites[site] for site in HONEST]
        self.heal(honest)
        self.drop_at(honest[0])
        self.heal(honest)
        shows = [
            {record.key: codec.encode(record) for record in store.everything()}
            for store in honest
        ]
        assert shows[0] == shows[1] == shows[2]
        held = set()
        for record in honest[1].everything():
            held |= {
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
                for field in GOES[record.kind]
                for dot in record.fields.get(field, ())
            ), record
        assert not self.told - self.replaced - held

    @staticmethod
    def heal(stores):
        for _ in range(2):
            for to, source in itertools.permutations(stores, 2):
                pull(to, source)


@pytest.mark.generated
def test_p4_what_a_removed_site_wrote_goes_everywhere_and_nothing_else():
    run_state_machine_as_test(
        Disowning,
        settings=settings(
            max_examples=150, stateful_step_count=25, deadline=None
        ),
    )
