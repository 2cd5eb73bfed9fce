# SPDX-License-Identifier: Apache-2.0
"""Sites for tests of replica placement."""

import contextlib

from glance_geo.core import decisions
from glance_geo.replication.placement import controller
from tests.support.agents import IMAGE, Site, has_complete_replica, wait

NAMES = ('paris', 'rennes', 'nantes', 'lyon')


@contextlib.contextmanager
def starting(folder, authority, monkeypatch, prepare):
    """Yield a function that starts four sites with fast placement checks.

    :param prepare: called before any site runs, with each site and the keyword
        arguments of the yielded function
    """
    monkeypatch.setattr(controller, '_CHECK_SECONDS', 0.2)
    # On a busy machine, measured distances between sites fluctuate.
    monkeypatch.setattr(controller, '_NEAR_SECONDS', 9.0)
    all_sites = []

    def start(**given):
        all_sites.extend(Site(name, folder, authority) for name in NAMES)
        for site in all_sites:
            site.serve()
        for site in all_sites:
            site.connect([peer for peer in all_sites if peer is not site])
            prepare(site, given)
        for site in all_sites:
            site.run()
        for site in all_sites:
            wait(
                lambda s=site: (
                    len(list(s.records.list('site'))) == len(all_sites)
                )
            )
        return all_sites

    try:
        yield start
    finally:
        for site in all_sites:
            site.stop()


def chosen(site, image=IMAGE):
    """Return the image's replica set, as a site knows it."""
    return decisions.replica_set_of(site.records.get('placement', image))


def plan_all(site):
    """Make a site plan all its images again, and wait until it has."""
    placement = site.agent.storage.placement
    runs = placement.task.status().runs
    # A run that is in progress may have passed the sweep already.
    placement._sweep_at = 0.0
    wait(lambda: placement.task.status().runs >= runs + 2)


def holders(sites, manifest):
    """Return the names of the sites that have a complete replica."""
    return {
        site.name for site in sites if has_complete_replica(site, manifest)
    }
