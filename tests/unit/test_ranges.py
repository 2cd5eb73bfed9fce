# SPDX-License-Identifier: Apache-2.0
"""P4: audits by ranges. Equal sites read nothing for them; one difference
takes a few small messages, however many records there are; what a peer says
can neither mislead nor hold up anybody."""

import itertools
import time
import uuid

import pytest

from glance_geo.core import errors
from glance_geo.core.records import digest_tree, digests
from glance_geo.db.records import entries
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import anti_entropy, merkle_ranges
from glance_geo.replication.sync import peer_maintenance as sync_upkeep
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.peer_maintenance import PeerMaintenance
from tests.property.sync import pull
from tests.support import audits, stretches
from tests.support.stretches import Counting, Link, sites, together

small = stretches.small  # a fixture, of every test


class Ranged(Link):
    """A peer with digests at hand, and the bytes of what it is asked.

    :ivar questions: about ranges
    :ivar bytes: of all these, and their answers
    """

    def __init__(self, origin, own=None):
        super().__init__(origin)
        self.own = own or audits.digests_of(origin)
        self.questions = self.bytes = 0

    def ranges(self, sums):
        with self._call():
            said = {'ranges': audits.told(self.own, sums)}
        question, answer = framing.pack({'ranges': sums}), framing.pack(said)
        self.questions += 1
        self.bytes += len(question) + len(answer)
        return framing.unpack(answer)['ranges']


def run(log, peer, own, since=0.0):
    whole = merkle_ranges.RangeAudit(log, peer, own, since=since)
    while whole.step():
        pass
    return whole.done


def test_p4_an_audit_of_equal_sites_reads_no_record(rng, monkeypatch):
    paris, rennes = sites(rng, 2)
    own, link = audits.digests_of(rennes), Ranged(paris)
    before = rennes.backend.given
    with monkeypatch.context() as patch:
        patch.setattr(entries.incarnations, 'decode', pytest.fail)
        done = run(rennes, link, own)
    # The sites' own notes tell whether something was written since.
    assert link.calls == 1 and link.bytes < 200
    assert link.most < 5 and rennes.backend.given - before < 5
    assert done.compared == len(own) == sum(1 for _ in rennes.all_states())
    assert (done.merged, done.dropped) == (0, 0)


def test_p4_what_differs_among_100_000_records_is_found_for_little(
    rng, monkeypatch
):
    """Questions and answers together; the records that came are besides."""
    monkeypatch.setattr(anti_entropy, 'BATCH_SIZE', 1000)  # as it is
    paris, rennes = (RecordStore(Counting(), name) for name in ('paris', 'b'))
    for number in range(12):
        paris.create('image', f'{number}', lambda present: {'name': 'x'})
    pull(rennes, paris)
    every = as_read(rennes)
    own, theirs = audits.digests_of(rennes), audits.digests_of(paris)
    # To make as many records would take minutes.
    for _ in range(100_000):
        key = f'image/{uuid.UUID(int=rng.getrandbits(128))}'
        digest = rng.randbytes(digests.BYTES)
        own._tree.set(key, digest)
        theirs._tree.set(key, digest)
    for lost, bytes_most, questions_most in (
        (0, 200, 1),
        (1, 900, 3),
        (10, 6500, 3),
    ):
        for number in range(lost):
            rennes.backend.delete(f'image/{number}')
            own.read_again(f'image/{number}')
        link = Ranged(paris, theirs)
        done = run(rennes, link, own)
        assert done.merged == lost and as_read(rennes) == every
        assert link.bytes <= bytes_most, (lost, link.bytes)
        assert link.questions <= questions_most, (lost, link.questions)
        assert link.calls == link.questions + bool(lost), 'one for the records'


def test_p4_an_audit_by_ranges_that_is_cut_off_goes_on_where_it_was(rng):
    paris, rennes = sites(rng, 2)
    every = {record.key for record in rennes.everything()}
    own, link = DigestCache(rennes), Ranged(paris)
    for key in rng.sample(sorted(every), 30):
        rennes.backend.delete(key)
    upkeep = PeerMaintenance(rennes, link, 60.0, 3600.0, digests=own)
    audits.in_spite_of_cuts(upkeep, link, rng, 3)
    assert {record.key for record in rennes.everything()} == every
    assert upkeep.last.merged == upkeep.repaired == 30
    link.left = None
    assert not upkeep.audit() and upkeep.last.compared == len(every)


def test_p4_pulls_come_between_the_steps(rng, monkeypatch):
    monkeypatch.setattr(sync_upkeep, '_AUDIT_STEPS', 1)
    paris, rennes = sites(rng, 2)
    paris.create('image', 'new', lambda present: {'name': 'new'})
    upkeep = PeerMaintenance(
        rennes, Ranged(paris), 60, 3600, digests=DigestCache(rennes)
    )
    assert not upkeep.once()
    upkeep.audit_soon()
    steps = 0
    while not upkeep.audits:
        upkeep.once()
        steps += 1
        assert upkeep.unfinished or upkeep.audits
    assert steps > 1 and rennes.get('image', 'new')


def test_a_peer_that_has_no_sums_is_audited_by_record(rng):
    """A peer that has just started has not computed its digests yet."""
    paris, rennes = sites(rng, 2)
    paris.create('image', 'new', lambda present: {'name': 'new'})

    class Starting(Link):
        def ranges(self, sums):
            return merkle_ranges.answer(
                DigestCache(self.origin), {'ranges': sums}
            )['ranges']

    upkeep = PeerMaintenance(
        rennes, Starting(paris), 60, 3600, digests=DigestCache(rennes)
    )
    assert upkeep.audit() and upkeep.last.merged == upkeep.repaired == 1
    assert rennes.get('image', 'new')


def test_a_site_that_lacks_nearly_all_is_read_in_pieces(rng):
    """In both directions: of one request, and of a step here."""
    paris, rennes = sites(rng, 2, records=200)
    every = {record.key for record in paris.everything()}
    for key in every:
        rennes.backend.delete(key)
    link = Ranged(paris)
    run(rennes, link, DigestCache(rennes))
    assert {record.key for record in rennes.everything()} == every
    assert link.most <= 2 * stretches.STRETCH + 16 * 64
    for key in every:
        paris.backend.delete(key)
    own, most = DigestCache(rennes), 0
    whole = merkle_ranges.RangeAudit(rennes, Ranged(paris), own)
    own.prepare()
    while True:
        before = rennes.backend.given
        more = whole.step()
        most = max(most, rennes.backend.given - before)
        if not more:
            break
    assert most <= 4 * stretches.STRETCH
    assert {record.key for record in rennes.everything()} == every


# -- what a peer may say ------------------------------------------------------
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
def test_p7_garbage_about_ranges_is_refused(what, rng):
    paris, rennes = sites(rng, 2)
    before = rennes.digests()
    link = Ranged(paris)
    link.ranges = lambda sums: WRONG[what]
    upkeep = PeerMaintenance(
        rennes, link, 60, 3600, digests=DigestCache(rennes)
    )
    with pytest.raises(errors.PeerMisbehaved):
        upkeep.audit()
    assert rennes.digests() == before and not upkeep.unfinished


@pytest.mark.parametrize('how', ['all', 'one at a time', 'records'])
def test_p7_ranges_without_end_end(how, rng, monkeypatch):
    """Sums that never agree, or records that nobody has."""
    monkeypatch.setattr(merkle_ranges, '_BASE_REQUEST_LIMIT', 20)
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
        some = list(sums)[: 1 if how != 'all' else None]
        return {
            name: {digit: lie(name + digit) for digit in digest_tree.DIGITS}
            for name in some
        }

    link.ranges = answer
    own = DigestCache(rennes)
    whole = merkle_ranges.RangeAudit(rennes, link, own)
    with pytest.raises(errors.PeerMisbehaved, match='keeps listing records'):
        while whole.step():
            assert len(whole._differing) < 120_000, 'it takes memory'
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
def test_p7_a_question_that_no_site_asks_is_refused(asked, rng):
    paris, _ = sites(rng, 2)
    with pytest.raises(errors.PeerMisbehaved):
        merkle_ranges.answer(audits.digests_of(paris), {'ranges': asked})


# -- the digests at hand ------------------------------------------------------
def as_read(store):
    return {found.key: digests.digest(found) for found in store.all_states()}


def test_digests_follow_every_change(rng):
    """Written, taken in, buried and forgotten; by this process or another."""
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
        together([paris, rennes])
        for record, token in [*rennes.tombstones(1 << 50)][:2]:
            rennes.compact_tombstone(record, token)
        own.follow()
        assert own._tree.records('') == as_read(rennes)


def test_digests_are_read_again_and_tell_what_changed_on_disk(rng):
    paris, rennes = sites(rng, 2)
    told = []
    own = DigestCache(rennes, 3600.0, lambda: told.append(1))
    own.prepare()
    key = rng.choice(sorted(as_read(rennes)))
    rennes.backend.delete(key)
    own.prepare()
    assert key in own._tree.records('') and not told
    own.prepare(time.monotonic())
    assert own._tree.records('') == as_read(rennes) and told == [1]
    own.prepare(time.monotonic())
    assert told == [1]


@pytest.mark.parametrize('whose', ['here', 'there', 'both'])
def test_digests_that_are_wrong_harm_nothing_and_heal(whose, rng):
    """Stale, lost or made up, at either site: records are what counts."""
    paris, rennes = sites(rng, 2)
    every = as_read(paris)
    theirs, own = made = [audits.digests_of(each) for each in (paris, rennes)]
    # No comparison can find a digest that is equally wrong at both sites, so
    # each site gets other keys. The periodic full read repairs that case.
    keys = iter(rng.sample(sorted(every), 20))
    for wrong in {'here': [own], 'there': [theirs], 'both': made}[whose]:
        for key in itertools.islice(keys, 10):
            rng.choice(
                (
                    wrong._tree.remove,
                    lambda key, its=wrong: its._tree.set(key, bytes(16)),
                    lambda key, its=wrong: its._tree.set(f'{key}x', bytes(16)),
                )
            )(key)
    for _ in range(2):
        for store, peer, its in (
            (rennes, Ranged(paris, theirs), own),
            (paris, Ranged(rennes, own), theirs),
        ):
            done = run(store, peer, its)
            assert (done.merged, done.dropped) == (0, 0)
    assert as_read(paris) == as_read(rennes) == every
    for each in made:
        each.follow()
        assert each._tree.records('') == every


def test_digests_are_read_again_when_the_data_was_put_back(rng):
    paris, rennes = sites(rng, 2)
    own = audits.digests_of(rennes)
    rennes.backend.delete(sorted(as_read(rennes))[0])
    rennes.backend.renew_generation()
    own.prepare()
    assert own._tree.records('') == as_read(rennes)


def test_what_is_written_while_all_is_read_is_known(rng):
    _, rennes = sites(rng, 2)
    own = DigestCache(rennes)
    while own._scan_batch():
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


def test_audits_do_not_wait_for_a_full_look(rng):
    """What the disk lost is found by the reading, not by each audit."""
    paris, rennes = sites(rng, 2)
    own = audits.digests_of(rennes)
    before = rennes.backend.given
    for _ in range(5):
        run(rennes, Ranged(paris), own)
    assert rennes.backend.given - before < 25
