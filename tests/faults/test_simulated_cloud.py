# SPDX-License-Identifier: Apache-2.0
"""Complete agents under seeded faults, in simulated time (P2, P4, P7 to P9).

A history is a random sequence of user requests, operator commands and faults.
``Invariants`` checks the cloud after every step. The history ends by repairing
all faults, checking the result, deleting all images and checking that nothing
remains.
"""

import contextlib

import pytest

from glance_geo.core import decisions, errors, health
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.placement import policy
from glance_geo.core.records import vectors
from glance_geo.core.records.record import includes
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.placement.drain import DrainController
from glance_geo.replication.rpc.local_messages import EvictRequest
from tests.faults import simulated_cloud
from tests.faults.simulated_cloud import ZONES
from tests.support.stored_records import digest_of
from tests.support.tiers import variants

_INITIAL_IMAGES, _MAX_IMAGES = 4, 10
# Longer than the longest backoff, which is 15 minutes plus jitter.
_SETTLE_SECONDS = 1500
_SLOW_LINK = RateSchedule(20_000)
_MIXED_FAULTS = (
    'partition',
    'cut_one_way',
    'flap',
    'suspend',
    'kill',
    'restart',
    'restart_with_slow_link',
    'skew_clock',
    'fill_stores',
    'drain',
)
# A lost site can take the only replica along, which would hide a violation of
# P8 in a mixed history.
_SEPARATE_FAULTS = ('jump_clock', 'lose_site', 'retire_in_partition')


make_cloud = simulated_cloud.make_cloud  # a fixture


def problems(site):
    return health.find_problems(site.agent.status())


class Invariants:
    """The guarantees that must hold at every instant."""

    def __init__(self, cloud):
        self._cloud = cloud
        self._vectors = {}

    def check(self):
        self._check_convergence()
        self._check_replicas()
        self._check_status()

    def _check_convergence(self):
        """P4: no site loses a write, and equal vectors mean equal images."""
        images_by_vector = {}
        for site in self._cloud.sites:
            vector = dict(site.records.replication.vector())
            assert includes(vector, self._vectors.get(site, {})), f'P4: {site}'
            self._vectors[site] = vector
            # A pull in progress has merged records beyond the vector.
            records = list(site.records.list('image'))
            if all(includes(vector, record.seen) for record in records):
                live = {
                    record.id: record.seen
                    for record in records
                    if not site.records.gc.is_deleted_or_expired(record)
                }
                key = vectors.digest(vector)
                assert images_by_vector.setdefault(key, live) == live, (
                    f'P4: {site}'
                )

    def _check_replicas(self):
        """P8: no chunk of an image is lost. P7: zones hold."""
        sites = self._cloud.sites
        for image in self._cloud.images:
            if image.is_deleted:
                continue
            # The chunks of a spread image are divided among the sites.
            lost = set.intersection(*(site.missing(image) for site in sites))
            assert not lost or image.placement is None, f'P8: {image}'
            for site in sites:
                if site.name not in image.allowed:
                    assert not site.stored_bytes(image), f'P7: {image}, {site}'

    def _check_status(self):
        """P9: no fault here damages data, so no site may report damage."""
        for site in self._cloud.sites:
            status = site.agent.status()
            assert not status.store.damaged, f'P9: {site}'
            assert not status.quarantined, f'P9: {site}'


class History:
    """Generates the steps of one history."""

    def __init__(self, cloud):
        self._cloud = cloud
        self._rng = cloud.rng
        self._draining = None
        self._has_lost_site = False
        self.steps = []

    def run(self, length, faults=_MIXED_FAULTS):
        """Run ``length`` random steps, and then repair all faults.

        :param faults: names of the methods that inject the faults
        """
        invariants = Invariants(self._cloud)
        actions = (
            *[self.create] * 2,
            *[self.read] * 3,
            *[self.evict] * 4,
            *[self.place] * 2,
            self.rename,
            self.delete,
            *(getattr(self, fault) for fault in faults),
            *[self.heal] * 3,
        )
        for _ in range(_INITIAL_IMAGES):
            self.create(self._rng.choice(self._cloud.sites))
        for _ in range(length):
            action = self._rng.choice(actions)
            site = self._rng.choice(self._cloud.sites)
            self.steps.append(
                (round(self._cloud.clock.now, 6), action.__name__, site.name)
            )
            print(*self.steps[-1])
            action(site)
            self._cloud.clock.run(self._rng.choice((0.01, 0.1, 1, 5, 30)))
            self._switch_off_drained_site()
            invariants.check()
        self.heal(None)
        for site in self._cloud.sites:
            site.agent.runtime.clock.skew = 0.0
            site.agent.storage.drain.cancel()
        if self._has_lost_site:
            self._delete_lost_images()

    def _delete_lost_images(self):
        """Delete the images that were lost with their site, and repeat the
        deletions that were lost.
        """
        self._cloud.clock.run(120)
        site = self._cloud.sites[0]
        for image in self._cloud.images:
            if image.placement is None:
                info = site.info(image)
                if info and any(each.has(image) for each in self._cloud.sites):
                    # All guarantees apply again to an image that survived.
                    image.placement = dict(info.properties)
                else:
                    image.is_deleted = True
            if image.is_deleted and site.info(image):
                site.delete(image)

    def _in_background(self, site, request, *arguments):
        """Start a request that the site may refuse."""

        def run():
            with contextlib.suppress(errors.GeoError):
                request(*arguments)

        self._cloud.clock.after(0, run, site.process)

    def _images_at(self, site):
        """Return one random image that the site lists, or none."""
        listed = [image for image in self._cloud.images if site.info(image)]
        return self._rng.sample(listed, min(1, len(listed)))

    def _placement(self, site):
        names = [other.name for other in self._cloud.sites]
        return self._rng.choice(
            (
                {},
                {'geo_policy': 'local'},
                {'geo_policy': 'replicas', 'geo_zones': ZONES[site.name]},
                {'geo_policy': 'everywhere'},
                {'geo_policy': 'everywhere', 'geo_zones': ZONES[site.name]},
                {'geo_policy': 'sites', 'geo_sites': self._rng.choice(names)},
                {'geo_policy': 'replicas'},
                {'geo_policy': 'replicas', 'geo_replicas': '3'},
                {'geo_policy': 'spread'},
            )
        )

    # -- users ------------------------------------------------------------
    def create(self, site):
        if len(self._cloud.images) < _MAX_IMAGES:
            size = self._rng.randrange(20_000, 400_000)
            try:
                site.create(size, **self._placement(site))
            except errors.StoreFull:
                assert site.store.limit

    def read(self, site):
        """Read one image at all sites at once."""
        for image in self._images_at(site):
            for reader in self._cloud.sites:
                self._in_background(reader, reader.read, image)

    def place(self, site):
        for image in self._images_at(site):
            # Concurrent changes could combine into a policy that no user set.
            if image.creator == site.name:
                site.place(image, **self._placement(site))

    def rename(self, site):
        for image in self._images_at(site):
            if not image.is_deleted:
                site.rename(image, f'{site.name}-{len(self.steps)}')

    def delete(self, site):
        for image in self._images_at(site):
            site.delete(image)

    # -- operators --------------------------------------------------------
    def evict(self, _):
        """Ask all sites at once to evict all images."""
        for site in self._cloud.sites:
            for image in self._cloud.images:
                self._in_background(
                    site, site.agent.chunks.evict, EvictRequest(image.id)
                )

    def drain(self, site):
        if self._draining is None:
            self._draining = site
            site.agent.storage.drain.begin()

    def _switch_off_drained_site(self):
        """Lose the draining site for ever once it reports that this is
        safe."""
        site = self._draining
        if site not in self._cloud.sites or not site.is_running:
            return
        self._cloud.switch_off_if_drained(site)

    # -- faults -----------------------------------------------------------
    def partition(self, site):
        """Disconnect one or two sites from the others; return their names."""
        side = {site.name, self._rng.choice(list(ZONES))}
        for name in side:
            self._cloud.cut(self._cloud[name], ZONES.keys() - side)
        return side

    def flap(self, site):
        cuts = self._cloud.network.cuts
        previous_cuts = set(cuts)
        for _ in range(self._rng.randrange(3, 10)):
            self._cloud.cut(site)
            self._cloud.clock.run(self._rng.uniform(0.05, 0.3))
            cuts &= previous_cuts
            self._cloud.clock.run(self._rng.uniform(0.05, 0.5))

    def cut_one_way(self, site):
        self._cloud.cut(site, [self._rng.choice(list(ZONES))], both_ways=False)

    def suspend(self, site):
        site.suspend()

    def kill(self, site):
        site.kill()
        self._cloud.clock.run(self._rng.uniform(0.05, 0.5))
        site.start()

    def restart(self, site):
        site.stop()
        site.start()

    def restart_with_slow_link(self, site):
        """Limit the bandwidth, so that later faults interrupt downloads."""
        site.stop()
        site.start(transfer_rate=_SLOW_LINK)

    def skew_clock(self, site):
        site.agent.runtime.clock.skew = self._rng.uniform(-20, 20)

    def jump_clock(self, site):
        site.agent.runtime.clock.skew = self._rng.choice((-3600, 3600))

    def fill_stores(self, site):
        """Lower the size limit of up to two stores, so that both evict."""
        for full in (site, self._rng.choice(self._cloud.sites)):
            full.store.limit = self._rng.randrange(100_000, 1_000_000)

    def lose_site(self, site):
        """Destroy a site, and retire it at another one."""
        if not self._has_lost_site:
            site.kill()
            self._retire(site, {site.name})

    def retire_in_partition(self, site):
        """Retire a disconnected site, whose agent keeps running."""
        if not self._has_lost_site:
            self._retire(site, self.partition(site))

    def _retire(self, site, unreachable):
        self._has_lost_site = True
        sites = self._cloud.sites
        sites.remove(site)
        for image in self._cloud.images:
            if image.creator == site.name:
                image.placement = None
        self._cloud.clock.run(self._rng.uniform(0.05, 3))
        other = next(each for each in sites if each.name not in unreachable)
        retirement.retire(other.records, site.name, other.name, True)
        other.agent.sync_service.written()

    def heal(self, _):
        self._cloud.heal()
        for site in self._cloud.sites:
            site.store.limit = 0


def discrepancies(cloud):
    """Yield the ways in which the cloud has not settled yet."""
    first, *others = cloud.sites
    for site in others:
        if digest_of(site.records) != digest_of(first.records):
            yield f'P4: {site} and {first} have different records'
    for site in cloud.sites:
        for image in cloud.images:
            yield from _replica_discrepancies(cloud, site, image)
        for problem in problems(site):
            yield f'P9: {site} reports {problem}'


def _replica_discrepancies(cloud, site, image):
    info = site.info(image)
    if info is None:
        if not image.is_deleted:
            yield f'P4: {site} does not list {image}'
        if site.stored_bytes(image):
            yield f'P8: {site} still stores the deleted {image}'
        return
    if image.is_deleted or dict(info.properties) != image.placement:
        yield f'P4: {site} shows an old version of {image}'
        return
    placement = decisions.Placement(site.records, info)
    if image.placement.get('geo_policy') == policy.REPLICAS:
        yield from _replica_set_discrepancies(cloud, image, placement)
    decision = placement.at(site.name)
    chunk_filter = decision.shard.has if decision.shard else all_chunks
    if decision.required and not site.has(image, chunk_filter):
        yield f'P8: {site} lacks its replica of {image}'


def _replica_set_discrepancies(cloud, image, placement):
    zones = policy.zone_patterns(image.placement)
    eligible = {
        site.name
        for site in cloud.sites
        if policy.is_in_zones(zones, site.name, ZONES[site.name])
    }
    required = policy.parse_replica_count(image.placement.get('geo_replicas'))
    selected = placement.selected_replicas
    count = len(eligible.intersection(selected.sites)) if selected else 0
    if count < min(required, len(eligible)):
        yield f'P8: {image} has the replica set {selected}'


def settle(cloud):
    """Run until the cloud has converged and reports no problem."""
    deadline = cloud.clock.now + _SETTLE_SECONDS
    invariants = Invariants(cloud)
    while remaining := list(discrepancies(cloud)):
        assert cloud.clock.now < deadline, remaining
        cloud.clock.run(30)
        invariants.check()


def run_history(cloud, length, faults=_MIXED_FAULTS):
    history = History(cloud)
    history.run(length, faults)
    settle(cloud)
    site = cloud.sites[0]
    for image in cloud.images:
        if site.info(image):
            site.delete(image)
    settle(cloud)
    return history.steps


@pytest.mark.parametrize('seed', range(6))
def test_p4_p8_p9_hold_after_every_step(make_cloud, seed):
    with make_cloud(seed) as cloud:
        run_history(cloud, 60)


@pytest.mark.long
def test_p4_p8_p9_hold_in_many_histories(make_cloud, rng):
    for _ in range(100):
        seed = rng.getrandbits(32)
        print(f'Seed {seed}')
        with make_cloud(seed) as cloud:
            run_history(cloud, 100)


@pytest.mark.system
@pytest.mark.parametrize('histories', variants((1, 10), (1,)))
@pytest.mark.parametrize(
    'fault',
    [
        'partition',
        'cut_one_way',
        'flap',
        'kill',
        'fill_stores',
        *_SEPARATE_FAULTS,
    ],
)
def test_images_are_placed_under_one_kind_of_fault(
    make_cloud, rng, fault, histories
):
    for _ in range(histories):
        seed = rng.getrandbits(32)
        print(f'Seed {seed}')
        with make_cloud(seed) as cloud:
            run_history(cloud, 40, [fault] * 3)


def skip_the_handoff(monkeypatch):
    """A draining site leaves without copying its images elsewhere."""
    monkeypatch.setattr(DrainController, '_local_images', lambda *_: iter(()))
    retire = retirement.retire
    monkeypatch.setattr(
        retirement,
        'release',
        lambda records, site, by, vector: retire(records, site, by, True),
    )


def lose_merged_images(monkeypatch):
    """One site acknowledges replicated images without storing them."""
    merge = RecordStore.merge
    monkeypatch.setattr(
        RecordStore,
        'merge',
        lambda self, record: (
            (self.site, record.kind) == ('brest', 'image')
            or merge(self, record)
        ),
    )


@pytest.mark.system
@pytest.mark.parametrize(
    'inject_bug, guarantee',
    [(skip_the_handoff, 'P8'), (lose_merged_images, 'P4')],
)
def test_the_invariants_detect_a_bug(
    make_cloud, monkeypatch, inject_bug, guarantee
):
    inject_bug(monkeypatch)
    with pytest.raises(AssertionError, match=f'^{guarantee}: '):
        for seed in range(8):
            with make_cloud(seed) as cloud:
                History(cloud).run(60)


@pytest.mark.system
def test_a_seed_determines_the_history(make_cloud):
    def outcome():
        with make_cloud(7) as cloud:
            return run_history(cloud, 30), cloud.clock.now, cloud.network.calls

    assert outcome() == outcome()
