# SPDX-License-Identifier: Apache-2.0
"""Sites that give each other images in a folder."""

from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.core.images.image_info import read_image_info
from glance_geo.operations import bundle_import, bundles, site_inventory
from glance_geo.replication.cluster.admission import Admission
from glance_geo.store.download import ImageReader, NoSource
from tests.support import agents
from tests.support.agents import Site

OTHER = '22222222-2222-3333-4444-555555555555'
authority = agents.authority  # a fixture


def maker(site, *known):
    return bundles.BundleBuilder(site.name, site.records, site.store, known)


def make(site, target, folder, others=(), holdings=None):
    """Have a site make a bundle for another one.

    :param holdings: a file with what that one has
    """
    making = maker(site, target.name)
    listed = holdings and site_inventory.read(holdings, target.name)
    found = making.plan(target.name, others, listed)
    return making.create(
        folder, target.name, found, site.credentials.signer, listed
    )


def node(site):
    return bundle_import.ImportTarget(site.name, site.records, site.store)


def opened(site, folder, *named):
    """Return a bundle, if a site may take it.

    :param named: sites in its ``peers``
    """
    check = Admission(site.records, site.name, named).check
    return bundle_import.open_bundle(
        folder, node(site), site.credentials.signer, check
    )


def take(site, folder, *named, tell=True):
    """Have a site take a bundle in, beside its agent."""
    found = opened(site, folder, *named)
    agent = SimpleNamespace(call=site.agent.local_server._dispatch)
    return bundle_import.import_bundle(
        found, node(site), agent if tell else None
    )


@pytest.fixture
def sites(tmp_path, authority):
    """Two sites that know of each other, and have not met."""
    made = [Site(name, tmp_path, authority) for name in ('paris', 'rennes')]
    for site in made:
        site.serve()
    for site in made:
        site.connect([peer for peer in made if peer is not site])
    yield made
    for site in made:
        site.stop()


def create(site, image, data, **properties):
    return uploads.create(
        site.records, site.store, site.name, image, data, **properties
    )


def delete(site, image):
    uploads.delete(site.records, image)


def read(site, image):
    """Return an image's bytes, from what is here alone."""
    bits = read_image_info(site.records.get('image', image))
    (manifest,) = bits.manifests
    return b''.join(
        ImageReader(site.store, image, manifest, NoSource()).read()[0]
    )


def is_listed(site, image):
    record = site.records.get('image', image)
    return record is not None and read_image_info(record).ready


def chunk_files(folder):
    return sorted(folder.glob('chunks-*'))
