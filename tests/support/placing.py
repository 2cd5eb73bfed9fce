# SPDX-License-Identifier: Apache-2.0
"""Sites that hold images for which copies were asked."""

import contextlib

from glance_geo.core import decisions
from glance_geo.replication.placement import controller
from tests.support.agents import IMAGE, Site, wait, whole

NAMES = ('paris', 'rennes', 'nantes', 'lyon')


@contextlib.contextmanager
def starting(folder, authority, monkeypatch, prepare):
    """Yield what starts four sites, which decide at once where images go.

    :param prepare: called with each site before any runs, and with what the
        sites are started with
    """
    monkeypatch.setattr(controller, '_CHECK_SECONDS', 0.2)
    # On a busy machine one seems to be far from others, and then another.
    monkeypatch.setattr(controller, '_NEAR_SECONDS', 9.0)
    made = []

    def start(**given):
        made.extend(Site(name, folder, authority) for name in NAMES)
        for site in made:
            site.serve()
        for site in made:
            site.connect([peer for peer in made if peer is not site])
            prepare(site, given)
        for site in made:
            site.run()
        for site in made:
            wait(lambda s=site: len(list(s.records.list('site'))) == len(made))
        return made

    try:
        yield start
    finally:
        for site in made:
            site.stop()


def chosen(site, image=IMAGE):
    """Return what was decided, as a site knows it."""
    return decisions.replica_set_of(site.records.get('placement', image))


def holders(sites, manifest):
    """Return the names of the sites that have all of the image."""
    return {site.name for site in sites if whole(site, manifest)}
