# SPDX-License-Identifier: Apache-2.0
"""P4: sites that exchange records in any order converge, and no value that a
client was told is stored disappears but by a later write that saw it, or by a
named rule: a backup was restored before the write reached anyone, a site was
retired by force, or the record was deleted, by all known or to be made anew.

The real sync, audit, tombstone collection and bootstrap run, on real engines;
only the wire between the sites is short.
"""

import contextlib
import itertools
import shutil
import tempfile

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    rule,
    run_state_machine_as_test,
)

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.records.record import NO_SITE, REMOVED
from glance_geo.db.backends import open_backend
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.sync import (
    anti_entropy,
    bootstrap,
    stability_rounds,
    tombstone_gc,
)
from glance_geo.replication.sync.pull import pull
from tests.support import audits, metadata_backends, tiers
from tests.support.convergence import Wire, restored, snapshot
from tests.support.record_histories import changes

SITES = ('paris', 'rennes', 'nantes', 'lyon', 'lille')
IDS = ('i', 'j')
KINDS = ('image', 'namespace')
#: Taken modulo the number of sites that there are.
some_site = st.integers(0, 59)


class Convergence(RuleBasedStateMachine):
    """Sites with an engine each."""

    engine_name = 'memory'

    @initialize(count=st.integers(2, 5))
    def start(self, count):
        self.names = SITES[:count]
        #: Whether syncs alone must bring all sites together.
        self.only_syncs = True
        self.folder = tempfile.mkdtemp(prefix='geo-converge-')
        self.wall = 1_000_000
        self.skew = {site: n * 4000 for n, site in enumerate(self.names)}
        self.urls, self.sites, self.backups = {}, {}, {}
        #: (id, creation, field, dot) of every write that was acknowledged
        self.told = set()
        self.superseded = set()
        #: creations of records that were deleted and created anew
        self.replaced = set()
        for site in self.names:
            self.urls[site] = metadata_backends.url(
                self.engine_name, self.folder
            )
            self.open(site, open_backend(self.urls[site]))
            self.sites[site].update(
                'site', site, lambda present: {'site': {'name': 'x'}}
            )
        for to, source in itertools.permutations(self.names, 2):
            self.pull(to, source)

    def open(self, site, engine):
        self.sites[site] = RecordStore(
            engine,
            site,
            clock=HybridClock(lambda: self.wall + self.skew[site]),
        )

    def at(self, number):
        return self.names[number % len(self.names)]

    def retired(self, at, site):
        return membership.retired(self.sites[at].get('site', site))

    def pull(self, to, source, **options):
        if self.retired(to, source):
            return
        with contextlib.suppress(errors.SiteRetired, errors.Unreachable):
            pull(
                self.sites[to],
                Wire(self.sites[to], self.sites[source], **options),
            )

    # -- what happens ------------------------------------------------------
    @rule(
        site=some_site,
        id=st.sampled_from(IDS),
        change=changes(),
        kind=st.sampled_from(KINDS),
    )
    def write(self, site, id, change, kind):
        site = self.at(site)
        self.wall += 7
        before = self.sites[site].get(kind, id)
        if (
            before is not None
            and index_terms.deletion_time(before) is not None
        ):
            return  # the data API answers 404
        # Deletions say what they have seen, as it does.
        if change.get('deletion') not in (None, REMOVED):
            change = {
                **change,
                'deletion': {
                    **change['deletion'],
                    'deleted_at': 1,
                    'seen': dict(before.context) if before else {},
                },
            }
        try:
            after = self.sites[site].update(kind, id, lambda present: change)
        except (errors.SiteStale, errors.IdTaken):
            return  # nobody was told that it is stored
        creation = after.creation.nonce
        for field, value in change.items():
            if before is not None:
                self.superseded |= {
                    (creation, field, dot)
                    for dot in before.fields.get(field, {})
                }
            if value is not REMOVED:
                self.told |= {
                    (creation, field, dot) for dot in after.fields[field]
                }

    @rule(
        site=some_site,
        id=st.sampled_from(IDS),
        kind=st.sampled_from(KINDS),
        aside=st.booleans(),
    )
    def create_anew(self, site, id, kind, aside):
        """As a namespace is, after its deletion; also where one moved to."""
        store = self.sites[self.at(site)]
        self.wall += 7
        if aside:
            id = next(
                (
                    record.id
                    for record in store.list(kind)
                    if record.id not in IDS
                ),
                id,
            )
        before = store.get(kind, id)
        if before is None:
            return
        try:
            store.create(kind, id, lambda present: {'name': 'new'})
        except (errors.SiteStale, errors.IdTaken):
            return
        self.replaced.add(before.creation.nonce)

    @rule(
        to=some_site,
        source=some_site,
        twice=st.booleans(),
        cut=st.sampled_from((None, None, 0, 1)),
    )
    def exchange(self, to, source, twice, cut):
        to, source = self.at(to), self.at(source)
        if to != source:
            self.pull(to, source, twice=twice, cut=cut)

    @rule(site=some_site, skew=st.integers(-10_000, 100_000_000))
    def scramble_clock(self, site, skew):
        self.skew[self.at(site)] = skew

    @rule(site=some_site)
    def back_up(self, site):
        site = self.at(site)
        self.backups[site] = snapshot(
            self.sites[site].backend, self.urls[site]
        )

    @rule(site=some_site)
    def restore(self, site):
        site = self.at(site)
        if site not in self.backups:
            return
        self.only_syncs = False
        self.lost_with(site)
        self.open(
            site,
            restored(
                self.sites[site].backend, self.urls[site], self.backups[site]
            ),
        )

    def lost_with(self, site):
        """Give up what no other site has of what was told."""
        held = {
            fact
            for other, store in self.sites.items()
            if other != site
            for fact in facts(store)
        }
        self.told &= held

    @rule(by=some_site, site=some_site)
    def retire(self, by, site):
        by, site = self.at(by), self.at(site)
        if by != site and not any(
            self.retired(other, name)
            for other in self.names
            for name in self.names
        ):
            self.only_syncs = False
            with contextlib.suppress(errors.SiteStale):
                retirement.retire(self.sites[by], site, by, force=True)

    @rule(site=some_site, source=some_site)
    def begin_anew_somewhere(self, site, source):
        self.begin_anew(self.at(site), self.at(source))

    def begin_anew(self, site, source):
        if site == source or not self.retired(source, site):
            return
        self.lost_with(site)
        store = self.sites[site]
        with contextlib.suppress(errors.SiteStale):
            membership.admit(self.sites[source], site, source)
        self.backups.pop(site, None)
        store.backend.reset()
        store.renew_incarnation()
        # A source that went backwards lets nobody in before it caught up:
        # its agent answers 503, and the operator tries again.
        with contextlib.suppress(errors.SiteRetired, errors.SiteStale):
            bootstrap.run(store, Wire(store, self.sites[source]))

    @rule(site=some_site)
    def forget_somewhere(self, site):
        self.only_syncs = False
        self.forget(self.at(site))

    def forget(self, site):
        store = self.sites[site]
        for other in self.names:
            if (
                other != site
                and not self.retired(site, other)
                and not self.retired(other, site)
            ):
                stability_rounds.exchange(
                    store, Wire(store, self.sites[other])
                )
        gone = membership.retired_sites(store.list('site'))
        before = set(facts(store))
        tombstone_gc.collect(
            store,
            [s for s in self.names if s not in gone],
            0,
            tombstone_gc.TombstoneStats(),
        )
        # A deletion that everybody has passed is a write that saw it.
        self.told -= before - set(facts(store))

    # -- what must hold in the end ------------------------------------------
    def teardown(self):
        if not hasattr(self, 'sites'):
            return
        try:
            self.check_indexes()
            self.heal()
            self.check()
            self.check_indexes()
        finally:
            for store in self.sites.values():
                store.backend.close()
            shutil.rmtree(self.folder, ignore_errors=True)

    def heal(self):
        for _ in self.names:
            for site, source in itertools.permutations(self.names, 2):
                if self.retired(source, site):
                    self.begin_anew(site, source)
            for to, source in itertools.permutations(self.names, 2):
                self.pull(to, source)
        if self.only_syncs:
            self.check()
        for _ in range(2):
            for to, source in itertools.permutations(self.names, 2):
                self.audit(to, source)
            for to, source in itertools.permutations(self.names, 2):
                self.pull(to, source)
            # Nobody takes the absence of a tombstone for anything: each
            # forgets it when it knows that all have passed it.
            for _ in range(2):
                for site in self.names:
                    self.forget(site)

    def audit(self, to, source):
        """Compare by ranges; with paris, record by record."""
        here = self.sites[to]
        wire = Wire(here, self.sites[source])
        if 'paris' in (to, source):
            anti_entropy.audit(here, wire)
        else:
            audits.by_ranges(here, wire, audits.cached_digests(here))

    def check_indexes(self):
        """Nothing was damaged: a check of the index has nothing to mend."""
        for store in self.sites.values():
            done = store.check_index()
            assert not (done.missing_entries or done.orphans or done.lost), (
                done
            )

    def check(self):
        shows = [
            {record.key: codec.encode(record) for record in store.everything()}
            for store in self.sites.values()
        ]
        assert all(show == shows[0] for show in shows), [
            [codec.decode(s[key]) if key in s else None for s in shows]
            for key in set().union(*shows)
            if len({s.get(key) for s in shows}) > 1
        ]
        held = set(facts(self.sites['paris']))
        missing = {
            fact
            for fact in self.told - self.superseded - held
            if fact[0] not in self.replaced
        }
        assert not missing, missing


def facts(store):
    """Yield (creation, field, dot) of every value that a site has."""
    for record in store.everything():
        if record.kind in KINDS:
            for field, siblings in record.fields.items():
                for dot in siblings:
                    if not dot[0].startswith(NO_SITE):
                        yield (record.creation.nonce, field, dot)


EXAMPLES = {'memory': 30, 'sqlite': 15, 'redis': 15}


@pytest.mark.generated
@pytest.mark.parametrize(
    'name', tiers.variants(EXAMPLES, ['memory', 'sqlite'])
)
def test_p4_sites_converge(name):
    machine = type(
        f'ConvergenceOn{name}', (Convergence,), {'engine_name': name}
    )
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=EXAMPLES[name], stateful_step_count=25, deadline=None
        ),
    )


@pytest.mark.long
def test_p4_sites_converge_for_long():
    run_state_machine_as_test(
        Convergence,
        settings=settings(
            max_examples=1000, stateful_step_count=40, deadline=None
        ),
    )
