# SPDX-License-Identifier: Apache-2.0
"""An in-process transport between sites, and backups of backends."""

import copy

from glance_geo.core import errors
from glance_geo.replication.cluster import membership
from tests.support.records.sync import Peer


class Wire(Peer):
    """A peer that refuses a retired site, as the peer server does."""

    def __init__(self, here, origin):
        super().__init__(origin)
        self.here = here

    def records(self, *arguments, attested=False, **options):
        if membership.retired(self.origin.get('site', self.here.site)):
            raise errors.SiteRetired(self.here.site)
        return super().records(*arguments, **options)


def snapshot(backend):
    """Return a backup of an in-memory backend."""
    return copy.deepcopy(
        {
            name: value
            for name, value in vars(backend).items()
            if name != '_lock'
        }
    )


def restored(backend, backup):
    """Replace the data of an in-memory backend with a backup."""
    vars(backend).update(copy.deepcopy(backup))
    backend.renew_generation()  # a process that restarts has a new one
    return backend
