# SPDX-License-Identifier: Apache-2.0
"""P4: sites that exchange records in any order converge and keep acknowledged
writes.

An acknowledged value may disappear only if a later write saw and replaced it,
or in one of these cases: a backup was restored before the write reached
another site, a site was retired by force, or the record was deleted and then
either garbage-collected or recreated.

The tests run the real sync, audit, tombstone garbage collection and bootstrap
on real backends. Only the network between the sites is simulated.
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
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap, gc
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
    """Sites that each have their own metadata backend."""

    backend_name = 'memory'

    @initialize(count=st.integers(2, 5))
    def start(self, count):
        self.names = SITES[:count]
        #: Whether sync alone, without an audit, must make all sites converge.
        self.only_syncs = True
        self.directory = tempfile.mkdtemp(prefix='geo-converge-')
        self.wall = 1_000_000
        self.skew = {site: n * 4000 for n, site in enumerate(self.names)}
        self.urls, self.sites, self.backups = {}, {}, {}
        #: (creation, field, dot) of every acknowledged write
        self.acknowledged = set()
        self.superseded = set()
        #: creations of records that were deleted and recreated
        self.replaced = set()
        for site in self.names:
            self.urls[site] = metadata_backends.url(
                self.backend_name, self.directory
            )
            self.open(site, open_backend(self.urls[site]))
            self.sites[site].update(
                'site', site, lambda present: {'site': {'name': 'x'}}
            )
        for to, source in itertools.permutations(self.names, 2):
            self.pull(to, source)

    def open(self, site, backend):
        self.sites[site] = RecordStore(
            backend,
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

    # -- rules -------------------------------------------------------------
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
        # A deletion records the context that it saw, as in the data API.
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
            return  # the write was not acknowledged
        creation = after.creation.nonce
        for field, value in change.items():
            if before is not None:
                self.superseded |= {
                    (creation, field, dot)
                    for dot in before.fields.get(field, {})
                }
            if value is not REMOVED:
                self.acknowledged |= {
                    (creation, field, dot) for dot in after.fields[field]
                }

    @rule(
        site=some_site,
        id=st.sampled_from(IDS),
        kind=st.sampled_from(KINDS),
        aside=st.booleans(),
    )
    def recreate(self, site, id, kind, aside):
        """Recreate a record, like a deleted namespace, possibly at the key of
        a displaced record.
        """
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
        """Stop expecting the acknowledged writes that exist only at this
        site.
        """
        stored = {
            fact
            for other, store in self.sites.items()
            if other != site
            for fact in facts(store)
        }
        self.acknowledged &= stored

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
    def rebootstrap_somewhere(self, site, source):
        self.rebootstrap(self.at(site), self.at(source))

    def rebootstrap(self, site, source):
        if site == source or not self.retired(source, site):
            return
        self.lost_with(site)
        store = self.sites[site]
        with contextlib.suppress(errors.SiteStale):
            membership.admit(self.sites[source], site, source)
        self.backups.pop(site, None)
        store.backend.reset()
        store.rollbacks.renew_incarnation()
        # A restored source admits no site until it has caught up: its agent
        # answers 503, and the operator retries.
        with contextlib.suppress(errors.SiteRetired, errors.SiteStale):
            bootstrap.run(
                SystemClock(), store, Wire(store, self.sites[source])
            )

    @rule(site=some_site)
    def collect_tombstones_somewhere(self, site):
        self.only_syncs = False
        self.collect_tombstones(self.at(site))

    def collect_tombstones(self, site):
        store = self.sites[site]
        for other in self.names:
            if (
                other != site
                and not self.retired(site, other)
                and not self.retired(other, site)
            ):
                gc.exchange_round(store, Wire(store, self.sites[other]))
        retired_sites = membership.retired_sites(store.list('site'))
        before = set(facts(store))
        gc.collect_tombstones(
            store,
            [s for s in self.names if s not in retired_sites],
            0,
            gc.TombstoneStats(),
        )
        # A deletion that all sites have seen supersedes the values.
        self.acknowledged -= before - set(facts(store))

    # -- final checks -------------------------------------------------------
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
            shutil.rmtree(self.directory, ignore_errors=True)

    def heal(self):
        for _ in self.names:
            for site, source in itertools.permutations(self.names, 2):
                if self.retired(source, site):
                    self.rebootstrap(site, source)
            for to, source in itertools.permutations(self.names, 2):
                self.pull(to, source)
        if self.only_syncs:
            self.check()
        for _ in range(2):
            for to, source in itertools.permutations(self.names, 2):
                self.audit(to, source)
            for to, source in itertools.permutations(self.names, 2):
                self.pull(to, source)
            # Sync does not propagate the absence of a tombstone: each site
            # collects it once it knows that all sites have seen it.
            for _ in range(2):
                for site in self.names:
                    self.collect_tombstones(site)

    def audit(self, to, source):
        store = self.sites[to]
        wire = Wire(store, self.sites[source])
        audits.audit(store, wire, audits.cached_digests(store))

    def check_indexes(self):
        """Assert that the index check finds nothing to repair."""
        for store in self.sites.values():
            result = store.audit.check_index()
            assert not (
                result.missing_entries or result.orphans or result.lost
            ), result

    def check(self):
        states = [
            {
                record.key: codec.encode(record.content)
                for record in store.everything()
            }
            for store in self.sites.values()
        ]
        assert all(state == states[0] for state in states), [
            [codec.decode(s[key]) if key in s else None for s in states]
            for key in set().union(*states)
            if len({s.get(key) for s in states}) > 1
        ]
        stored = set(facts(self.sites['paris']))
        missing = {
            fact
            for fact in self.acknowledged - self.superseded - stored
            if fact[0] not in self.replaced
        }
        assert not missing, missing


def facts(store):
    """Yield (creation, field, dot) of every value in a site's store."""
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
        f'ConvergenceOn{name}', (Convergence,), {'backend_name': name}
    )
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=EXAMPLES[name], stateful_step_count=25, deadline=None
        ),
    )


@pytest.mark.long
def test_p4_sites_converge_in_long_histories():
    run_state_machine_as_test(
        Convergence,
        settings=settings(
            max_examples=1000, stateful_step_count=40, deadline=None
        ),
    )
