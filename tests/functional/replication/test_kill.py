# SPDX-License-Identifier: Apache-2.0
"""SIGKILL at random instants of uploads, downloads and syncs (P1).

No acknowledged write is lost, and all leftovers are reclaimed.
"""

import contextlib
import os
import shutil
import threading
import time

import httpx
import pytest

from glance_geo.core import errors
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.image_data import disks
from tests.support.image_data.chunks import data_of, get, put
from tests.support.sites.labs import (
    Client,
    collect,
    empty_trash,
    figures,
    serve,
    wait,
)

pytestmark = pytest.mark.faults

SITES = ('paris', 'rennes')
disk = disks.disk  # a fixture


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(tmp_path_factory.mktemp('lab'), SITES, workers=2)


class Job(threading.Thread):
    """Uploads, reads and renames images, and records the acknowledged
    changes.
    """

    def __init__(self, lab, rng, acknowledged):
        super().__init__(daemon=True)
        self.lab, self.rng = lab, rng
        self.acknowledged = acknowledged
        self.stop = threading.Event()
        self.started = threading.Event()

    def run(self):
        number = 0
        while not self.stop.is_set():
            number += 1
            try:
                self.once(number)
            except (httpx.HTTPError, AssertionError):
                time.sleep(0.05)

    def once(self, number):
        paris, rennes = (Client(self.lab, site) for site in SITES)
        data = self.rng.randbytes(self.rng.randrange(200_000, 3_000_000))
        image = paris.create(f'n{number}')
        self.started.set()
        if paris.upload(image, data).status_code == 204:
            self.acknowledged[image] = [f'n{number}', data]
            name = f'renamed{number}'
            paris.set(image, name=name)
            self.acknowledged[image][0] = name
        if rennes.show(image):
            rennes.read(image)


def read(client, image):
    """Return an image's data, or None while the site does not serve it."""
    with contextlib.suppress(httpx.HTTPError):
        return client.read(image).raise_for_status().content


def is_current(client, image, name):
    """Return whether a site has an image's acknowledged status and name."""
    details = client.show(image)
    return (
        details is not None
        and details['status'] == 'active'
        # A kill may have come after a write and before its answer.
        and details['name'] in (name, 'renamed' + name[1:])
    )


def check(lab, acknowledged):
    """Everything acknowledged is there, at both sites, byte for byte."""
    for site in SITES:
        client = Client(lab, site)
        for image, (name, data) in list(acknowledged.items()):
            wait(lambda c=client, i=image, n=name: is_current(c, i, n), 60)
            assert wait(lambda c=client, i=image: read(c, i), 60) == data


def kill_at_random(lab, rng, rounds):
    acknowledged = {}
    for _ in range(rounds):
        job = Job(lab, rng, acknowledged)
        job.start()
        job.started.wait(30)
        # The random instant is what this test is about.
        time.sleep(rng.random() * 1.2)
        site, role = rng.choice(SITES), rng.choice(('glance-api', 'agent'))
        print(f'kill -9 {site}/{role}')
        lab.kill(site, role)
        job.stop.set()
        job.join(60)
        assert not job.is_alive()
        lab.start(site, role)
    check(lab, acknowledged)
    assert acknowledged, 'no upload ever succeeded: nothing was shown'
    return acknowledged


def leftovers(lab, site):
    """Return how many chunks a store still has."""
    collect(lab, site)
    return figures(lab, site).chunks


def reclaim(lab, acknowledged):
    """After all images are deleted, nothing is left at any site."""
    paris = Client(lab, 'paris', 'root:demo:admin')
    for image in paris.listed(limit=1000):
        # Uploads that were killed leave images that are still "saving", as
        # with any Glance store.
        assert paris.delete(image).status_code == 204
    empty_trash(lab, 'paris')
    for site in SITES:
        wait(lambda s=site: leftovers(lab, s) == 0, 60)
        # Stopping glance-api releases the packs that it keeps open for
        # uploads.
        lab.kill(site, 'glance-api')
        packs = lab.directory / site / 'chunks' / 'packs'
        wait(
            lambda s=site, packs=packs: (
                leftovers(lab, s) == 0 and not os.listdir(packs)
            ),
            60,
        )
        lab.start(site, 'glance-api')


@pytest.mark.long
def test_p1_kills_at_random_instants_lose_nothing(lab, rng):
    reclaim(lab, kill_at_random(lab, rng, 120))


def test_full_disk_is_one_clear_error_and_loses_nothing(disk):
    directory = disk('small', 128)
    data, too_large = (
        data_of(5_000_000, 1, False),
        data_of(130_000_000, 2, False),
    )
    with contextlib.closing(ChunkStore(directory)) as store:
        kept = put(store, data)
        for _ in range(2):
            with pytest.raises(errors.StoreFull):
                put(store, too_large)
        assert get(store, kept) == data
        store.collect()
        assert shutil.disk_usage(directory).free > 80 << 20
        put(store, data_of(5_000_000, 9, False))
