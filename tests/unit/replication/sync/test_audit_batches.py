# SPDX-License-Identifier: Apache-2.0
"""P4: anti-entropy in batches.

A request reads a bounded number of records, an interrupted audit resumes, and
the result equals that of a single pass.
"""

import copy
import itertools

import pytest

from glance_geo.core import errors
from glance_geo.core.records.record import Unreadable
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync import peer_sync as sync_maintenance
from tests.support.records import audits, batched_audits
from tests.support.records.batched_audits import BATCH, Link, sites, sync_all
from tests.support.records.stored_records import digest_of

small = batched_audits.small  # an autouse fixture


def disturb(rng, stores, times):
    """Delete or corrupt random rows directly in the backends."""
    for _ in range(times):
        backend = rng.choice(stores).backend
        key = rng.choice(
            [key for key in backend._entries if not key.startswith('local/')]
        )
        entry = backend._entries[key]
        if rng.random() < 0.5:
            backend.delete(key)
        else:
            backend._entries[key] = type(entry)(
                (b'',), entry.stamp, entry.token
            )


def are_equal(stores):
    return len({digest_of(store) for store in stores}) == 1 and not any(
        store.unreadable for store in stores
    )


def test_p4_batched_audit_repairs_the_same_as_a_single_pass(rng):
    for _ in range(6):
        stores = sites(rng, rng.choice((2, 3)))
        all_keys = {record.key for record in stores[0].everything()}
        disturb(rng, stores, rng.randrange(1, 25))
        lost = all_keys - {
            item.key
            for store in stores
            for item in store.all_states()
            if not isinstance(item, Unreadable)
        }
        for _ in stores:
            for to, source in itertools.permutations(stores, 2):
                link = Link(source)
                item = audits.audit(to, link)
                assert link.most <= 16 * 64, 'of one request'
        if not lost:
            assert are_equal(stores)
        assert {
            item.key
            for item in stores[0].all_states()
            if not isinstance(item, Unreadable)
        } == all_keys - lost
        assert item.compared >= len(all_keys - lost) - len(lost)


def test_p4_interrupted_audit_resumes(rng):
    def damaged_sites(rng):
        paris, rennes = sites(rng, 2)
        disturb(rng, [rennes], 12)
        return paris, rennes, Link(paris)

    _, twin, uninterrupted = damaged_sites(copy.copy(rng))
    audits.audit(twin, uninterrupted)
    paris, rennes, link = damaged_sites(rng)
    maintenance = audits.maintenance(rennes, link)
    cuts = audits.audit_over_flaky_link(maintenance, link, rng, 4)
    assert are_equal([paris, rennes])
    assert maintenance.last.merged == maintenance.repaired > 0
    # Only the calls that failed are repeated.
    assert link.calls == uninterrupted.calls + cuts
    # An uninterrupted audit compares every record.
    link.left = None
    maintenance.audit()
    assert maintenance.last.compared == sum(1 for _ in rennes.all_states())


def test_p4_pulls_run_between_audit_batches(rng, monkeypatch):
    """No audit is due until this one ends, and a failed one blocks no later
    one.
    """
    monkeypatch.setattr(sync_maintenance, '_AUDIT_STEPS', 1)
    paris, rennes = sites(rng, 2)
    disturb(rng, [rennes], 30)
    maintenance = audits.maintenance(rennes, Link(paris))
    maintenance._audit_due = 0.0
    steps = 0
    while not maintenance.audits:
        maintenance.run_once()
        steps += 1
        assert maintenance.unfinished or maintenance.audits
    assert (
        steps > 2 and not maintenance.run_once() and not maintenance.unfinished
    )
    maintenance._audit_due = 0.0

    def reject_response(*_):
        raise errors.PeerMisbehaved('the response is malformed')

    with monkeypatch.context() as patch:
        patch.setattr(anti_entropy, 'answer_ranges', reject_response)
        with pytest.raises(errors.PeerMisbehaved):
            maintenance.run_once()
    assert not maintenance.unfinished
    maintenance.audit()
    assert maintenance.audits == 2


def test_p4_writes_between_batches_are_not_differences(rng):
    paris, rennes = sites(rng, 2)
    running = anti_entropy.RangeAudit(
        rennes, Link(paris), audits.digests_of(rennes)
    )
    while running.step():
        for store in (paris, rennes):
            for _ in range(BATCH + 2):
                store.create(
                    'image',
                    f'{rng.getrandbits(64):016x}',
                    lambda present: {'name': 'new'},
                )
    sync_all([paris, rennes])
    assert are_equal([paris, rennes])
    assert {
        len({record.key for record in store.everything()})
        for store in (paris, rennes)
    } == {sum(1 for _ in paris.everything())}


# -- lost index entries -----------------------------------------------------
def hide(rng, backend):
    """Remove some records from the index by kind."""
    for key, terms in list(backend._terms.items()):
        if rng.random() < 0.6:
            continue
        for index, term in terms:
            if index.startswith('kind/'):
                backend._indexes[index].remove((term, key))
        backend._terms[key] = type(terms)(
            posting for posting in terms if not posting[0].startswith('kind/')
        )


def test_p8_unindexed_record_is_not_treated_as_absent(rng):
    """Missing postings at either site neither delete nor refetch records."""
    for _ in range(6):
        stores = sites(rng, 2)
        all_keys = {record.key for record in stores[0].everything()}
        for store in stores:
            hide(rng, store.backend)
        for to, source in itertools.permutations(stores, 2):
            link = Link(source)
            result = audits.audit(to, link)
            assert (result.merged, result.dropped, link.asked) == (0, 0, 0)
        for store in stores:
            assert {record.key for record in store.everything()} == all_keys


def test_p4_entries_that_both_sites_lost_do_not_end_an_audit(rng):
    """Their postings remain in the index, and later records are still
    compared.
    """
    stores = sites(rng, 2)
    kind = rng.choice(('image', 'task', 'namespace'))
    keys = sorted(
        record.key for record in stores[0].everything() if record.kind == kind
    )
    assert len(keys) > BATCH
    for store in stores:
        for key in rng.sample(keys[:BATCH], 3):
            del store.backend._entries[key]
    id = keys[-1].partition('/')[2]
    stores[0].update(kind, id, lambda present: {'name': 'newer'})
    audits.audit(stores[1], Link(stores[0]))
    assert stores[1].get(kind, id) == stores[0].get(kind, id)
