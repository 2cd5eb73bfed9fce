# SPDX-License-Identifier: Apache-2.0
"""P4: anti-entropy with Merkle ranges.

Equal sites read no records. One difference costs a few small messages for any
number of records. A faulty peer can neither corrupt nor block a site.
"""

import itertools
import uuid
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.records import digest_tree, digests
from glance_geo.db.records import entries
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.digest_cache import DigestCache, DigestScanner
from tests.support.records import audits, batched_audits
from tests.support.records.batched_audits import (
    Counting,
    Link,
    sites,
    sync_all,
)
from tests.support.records.stored_records import digest_of
from tests.support.records.sync import pull

small = batched_audits.small  # an autouse fixture


class Ranged(Link):
    """A peer with a digest cache that counts its traffic.

    :ivar questions: number of range requests
    :ivar bytes: total size of these requests and their responses
    """

    def __init__(self, origin, own=None):
        super().__init__(origin)
        self.own = own or audits.digests_of(origin)
        self.questions = self.bytes = 0

    def ranges(self, sums):
        with self._call():
            response = {'ranges': audits.ranges_response(self.own, sums)}
        question, answer = (
            framing.pack({'ranges': sums}),
            framing.pack(response),
        )
        self.questions += 1
        self.bytes += len(question) + len(answer)
        return framing.unpack(answer)['ranges']


def test_p4_an_audit_of_equal_sites_reads_no_record(rng, monkeypatch):
    paris, rennes = sites(rng, 2)
    own, link = audits.digests_of(rennes), Ranged(paris)
    before = rennes.backend.given
    with monkeypatch.context() as patch:
        patch.setattr(entries.incarnations, 'decode', pytest.fail)
        done = audits.audit(rennes, link, own)
    # Only the local state is read, to check for new writes.
    assert link.calls == 1 and link.bytes < 200
    assert link.most < 5 and rennes.backend.given - before < 5
    assert done.compared == len(own) == sum(1 for _ in rennes.all_states())
    assert (done.merged, done.dropped) == (0, 0)


def test_p4_differences_among_100_000_records_are_found_cheaply(
    rng, monkeypatch
):
    """The limits cover requests and responses, not the repaired records."""
    # the production value
    monkeypatch.setattr(anti_entropy, 'BATCH_SIZE', 1000)
    paris, rennes = (RecordStore(Counting(), name) for name in ('paris', 'b'))
    for number in range(12):
        paris.create('image', f'{number}', lambda present: {'name': 'x'})
    pull(rennes, paris)
    expected = as_read(rennes)
    own, peer_cache = audits.digests_of(rennes), audits.digests_of(paris)
    # Creating this many real records would take minutes.
    for _ in range(100_000):
        key = f'image/{uuid.UUID(int=rng.getrandbits(128))}'
        digest = rng.randbytes(digests.BYTES)
        own._tree.set(key, digest)
        peer_cache._tree.set(key, digest)
    for lost, bytes_most, questions_most in (
        (0, 200, 1),
        (1, 900, 3),
        (10, 6500, 3),
    ):
        for number in range(lost):
            rennes.backend.delete(f'image/{number}')
            own.read_again(f'image/{number}')
        link = Ranged(paris, peer_cache)
        done = audits.audit(rennes, link, own)
        assert done.merged == lost and as_read(rennes) == expected
        assert link.bytes <= bytes_most, (lost, link.bytes)
        assert link.questions <= questions_most, (lost, link.questions)
        assert link.calls == link.questions + bool(lost), 'one for the records'


def test_p4_an_audit_waits_for_a_peer_that_is_still_scanning(rng, runtime):
    """The peer answers "retry", and reads a bounded number of records."""
    paris, rennes = sites(rng, 2)
    paris.create('image', 'new', lambda present: {'name': 'new'})
    link = Ranged(paris)
    starting = DigestCache(paris)
    link.ranges = lambda sums: audits.ranges_response(starting, sums)
    maintenance = audits.maintenance(
        rennes, link, DigestCache(rennes), runtime.clock
    )
    with pytest.raises(anti_entropy.PeerNotReady, match='still scanning'):
        maintenance.audit()
    assert not starting.is_ready and not link.calls
    maintenance.audit_soon()
    assert not maintenance.run_once() and not maintenance.unfinished
    starting.prepare()
    assert not maintenance.run_once(), 'the retry is not due yet'
    runtime.clock.sleep(30)
    assert maintenance.run_once()
    assert maintenance.last.merged == maintenance.repaired == 1
    assert rennes.get('image', 'new')


def test_an_operators_audit_postpones_an_overlapping_one(rng, runtime):
    """The peer's task would otherwise wake itself until the next audit."""
    paris, rennes = sites(rng, 2)
    maintenance = audits.maintenance(
        rennes, Ranged(paris), DigestCache(rennes), runtime.clock
    )
    periodic, operators = (
        mock.Mock(done=anti_entropy.AuditResult()) for _ in range(2)
    )
    operators.step.return_value = False

    def step():
        if not maintenance.audits:
            maintenance.audit()
        return True

    periodic.step = step
    maintenance._begin = mock.Mock(side_effect=[periodic, operators])
    maintenance.audit_soon()
    maintenance.run_once()
    assert maintenance.audits == 1 and not maintenance.unfinished


def test_p4_a_restored_site_scans_its_records_at_once(
    rng, runtime, simulation
):
    """Peers cannot audit it before, so it does not wait for the interval."""
    _, rennes = sites(rng, 2)
    own = DigestCache(rennes)
    DigestScanner(runtime, own, 3600.0).task.start()
    simulation.run(60)
    assert own.is_ready and own.completed_scans == 1
    rennes.rollbacks.renew_incarnation()
    assert not own.is_ready
    simulation.run(15)
    assert own.is_ready and own.completed_scans == 2
    simulation.run(3620)
    assert own.completed_scans == 3


def test_nearly_empty_site_is_repaired_in_batches(rng):
    """Reads are bounded per request at the peer and per step at this site."""
    paris, rennes = sites(rng, 2, records=200)
    expected = {record.key for record in paris.everything()}
    for key in expected:
        rennes.backend.delete(key)
    link = Ranged(paris)
    audits.audit(rennes, link, DigestCache(rennes))
    assert {record.key for record in rennes.everything()} == expected
    assert link.most <= 2 * batched_audits.BATCH + 16 * 64
    for key in expected:
        paris.backend.delete(key)
    own, most = DigestCache(rennes), 0
    audit = anti_entropy.RangeAudit(rennes, Ranged(paris), own)
    own.prepare()
    while True:
        before = rennes.backend.given
        more = audit.step()
        most = max(most, rennes.backend.given - before)
        if not more:
            break
    # Four reads to repair a record, and one to check the result.
    assert most <= 5 * batched_audits.BATCH
    assert {record.key for record in rennes.everything()} == expected


# -- invalid responses ------------------------------------------------------
SUMS = bytes(128)
WRONG = {
    'no map': 7,
    'nothing': {},
    'another range': {'a': {}},
    'no parts': {'': 7},
    'no such part': {'': {'g': SUMS}},
    'a longer part': {'': {'aa': SUMS}},
    'no part': {'': {'': SUMS}},
    'a number': {'': {0: SUMS}},
    'short sums': {'': {'0': bytes(8)}},
    'no digests': {'': {'0': {'image/1': b'x'}}},
    'no keys': {'': {'0': {7: bytes(16)}}},
    'another range has it': {
        '': {
            digit: {'image/1': bytes(16)}
            for digit in digest_tree.DIGITS
            if digit != digest_tree.key_hash('image/1')[0]
        }
    },
    'too many': {'': {'0': {f'image/{n}': bytes(16) for n in range(5000)}}},
}


@pytest.mark.parametrize('what', WRONG)
def test_p7_invalid_range_response_is_rejected(what, rng):
    paris, rennes = sites(rng, 2)
    before = digest_of(rennes)
    link = Ranged(paris)
    link.ranges = lambda sums: WRONG[what]
    maintenance = audits.maintenance(rennes, link, digests=DigestCache(rennes))
    with pytest.raises(errors.PeerMisbehaved):
        maintenance.audit()
    assert digest_of(rennes) == before and not maintenance.unfinished


@pytest.mark.parametrize('how', ['all', 'one at a time', 'records'])
def test_p7_endless_range_responses_are_rejected(how, rng, monkeypatch):
    """The peer sends digests that never match, or nonexistent records."""
    monkeypatch.setattr(anti_entropy, '_BASE_REQUEST_LIMIT', 20)
    paris, rennes = sites(rng, 2)
    link, asked = Ranged(paris), 0
    names = {f'image/{n}' for n in range(3000)}

    def lie(name):
        if len(name) == digest_tree.DEPTH:
            return {}
        if how == 'records' and len(name) > 2:
            return {
                key: rng.randbytes(16)
                for key in names
                if digest_tree.key_hash(key).startswith(name)
            }
        return rng.randbytes(128)

    def answer(sums):
        nonlocal asked
        asked += 1
        prefixes = list(sums)[: 1 if how != 'all' else None]
        return {
            name: {digit: lie(name + digit) for digit in digest_tree.DIGITS}
            for name in prefixes
        }

    link.ranges = answer
    own = DigestCache(rennes)
    audit = anti_entropy.RangeAudit(rennes, link, own)
    with pytest.raises(errors.PeerMisbehaved, match='keeps listing records'):
        while audit.step():
            assert len(audit._differing) < 120_000, 'it takes memory'
    assert asked <= 21 + len(own)


@pytest.mark.parametrize(
    'asked',
    [
        7,
        None,
        {},
        [''],
        {'': b''},
        {'': None},
        {'g': SUMS},
        {'A': SUMS},
        {'0' * 15: SUMS},
        {b'0': SUMS},
        {'0\n': SUMS},
        {f'{n:02x}': SUMS for n in range(65)},
    ],
)
def test_p7_invalid_range_request_is_rejected(asked):
    with pytest.raises(errors.PeerMisbehaved):
        messages.convert({'ranges': asked}, messages.RANGES.request, '')


# -- the digest cache -------------------------------------------------------
def as_read(store):
    return {state.key: digests.digest(state) for state in store.all_states()}


def test_digests_follow_every_change(rng):
    """This covers writes, merges, deletions and GC by any process."""
    paris, rennes = sites(rng, 2)
    own = audits.digests_of(rennes)
    glance = RecordStore(rennes.backend, 'rennes')
    for _ in range(6):
        for store in (paris, glance, rennes):
            store.create(
                'image',
                f'{rng.getrandbits(64):016x}',
                lambda present: {'name': 'new'},
            )
        for record in rng.sample([*rennes.list('image')], 3):
            rng.choice((paris, glance)).update(
                'image',
                record.id,
                lambda present: {
                    'deletion': {
                        'status': 'deleted',
                        'deleted': True,
                        'deleted_at': 1,
                    }
                },
            )
        sync_all([paris, rennes])
        for record, token in [*rennes.gc.tombstones(1 << 50)][:2]:
            rennes.gc.compact_tombstone(record, token)
        own.follow()
        assert own._tree.records('') == as_read(rennes)


def test_rescan_reports_changes_on_disk(rng):
    paris, rennes = sites(rng, 2)
    notifications = []
    own = DigestCache(rennes)
    own.damage_found.subscribe(lambda: notifications.append(1))
    own.prepare()
    key = rng.choice(sorted(as_read(rennes)))
    rennes.backend.delete(key)
    own.prepare()
    assert key in own._tree.records('') and not notifications
    own.prepare(rescan=True)
    assert own._tree.records('') == as_read(rennes) and notifications == [1]
    own.prepare(rescan=True)
    assert notifications == [1]


@pytest.mark.parametrize('whose', ['here', 'there', 'both'])
def test_digests_that_are_wrong_harm_nothing_and_heal(whose, rng):
    """Stale, missing or false digests at either site never change a record."""
    paris, rennes = sites(rng, 2)
    expected = as_read(paris)
    peer_cache, own = caches = [
        audits.digests_of(entry) for entry in (paris, rennes)
    ]
    # No comparison can find a digest that is equally wrong at both sites, so
    # each site gets other keys. The periodic full read repairs that case.
    keys = iter(rng.sample(sorted(expected), 20))
    for wrong in {'here': [own], 'there': [peer_cache], 'both': caches}[whose]:
        for key in itertools.islice(keys, 10):
            rng.choice(
                (
                    wrong._tree.remove,
                    lambda key, cache=wrong: cache._tree.set(key, bytes(16)),
                    lambda key, cache=wrong: cache._tree.set(
                        f'{key}x', bytes(16)
                    ),
                )
            )(key)
    for _ in range(2):
        for store, peer, cache in (
            (rennes, Ranged(paris, peer_cache), own),
            (paris, Ranged(rennes, own), peer_cache),
        ):
            done = audits.audit(store, peer, cache)
            assert (done.merged, done.dropped) == (0, 0)
    assert as_read(paris) == as_read(rennes) == expected
    for entry in caches:
        entry.follow()
        assert entry._tree.records('') == expected


def test_digests_are_rebuilt_after_a_rollback(rng):
    paris, rennes = sites(rng, 2)
    own = audits.digests_of(rennes)
    rennes.backend.delete(sorted(as_read(rennes))[0])
    rennes.backend.renew_generation()
    own.prepare()
    assert own._tree.records('') == as_read(rennes)


def test_writes_during_a_scan_are_included(rng):
    _, rennes = sites(rng, 2)
    own = DigestCache(rennes)
    while own.scan_batch():
        rennes.create(
            'image',
            f'{rng.getrandbits(64):016x}',
            lambda present: {'name': 'new'},
        )
        own.follow()
        if len(as_read(rennes)) > 150:
            break
    own.prepare()
    assert own._tree.records('') == as_read(rennes)
