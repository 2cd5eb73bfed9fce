# SPDX-License-Identifier: Apache-2.0
"""Sites that exchange images through bundle directories."""

from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.core.images.image_info import read_image_info
from glance_geo.operations import bundle_import, bundles, site_inventory
from glance_geo.replication.cluster.trust import Admission
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.store.download import ImageReader, NoSource
from tests.support import agents
from tests.support.agents import Site

OTHER = '22222222-2222-3333-4444-555555555555'
authority = agents.authority  # a fixture


def builder_for(site, *known):
    return bundles.BundleBuilder(site.name, site.records, site.store, known)


def make(site, target, folder, others=(), holdings=None):
    """Create a bundle at ``site`` for ``target``.

    :param holdings: the target's inventory file
    """
    builder = builder_for(site, target.name)
    inventory = holdings and site_inventory.read(holdings, target.name)
    plan = builder.plan(target.name, others, inventory)
    return builder.create(
        folder, target.name, plan, site.credentials.signer, inventory
    )


def node(site):
    return bundle_import.ImportTarget(site.name, site.records, site.store)


def opened(site, folder, *named):
    """Open a bundle, checking that the site may import it.

    :param named: the sites in its ``peers`` option
    """
    check = Admission(SystemClock(), site.records, site.name, named).check
    return bundle_import.open_bundle(
        folder, node(site), site.credentials.signer, check
    )


def import_at(site, folder, *named, tell=True):
    """Import a bundle at a site while its agent is running."""
    bundle = opened(site, folder, *named)
    agent = SimpleNamespace(call=site.agent.local_server._dispatch)
    return bundle_import.import_bundle(
        bundle, node(site), agent if tell else None
    )


@pytest.fixture
def sites(tmp_path, authority):
    """Two sites that are configured as peers but have never synchronized."""
    all_sites = [
        Site(name, tmp_path, authority) for name in ('paris', 'rennes')
    ]
    for site in all_sites:
        site.serve()
    for site in all_sites:
        site.connect([peer for peer in all_sites if peer is not site])
    yield all_sites
    for site in all_sites:
        site.stop()


def create(site, image, data, **properties):
    return uploads.create(
        site.records, site.store, site.name, image, data, **properties
    )


def delete(site, image):
    uploads.delete(site.records, image)


def read(site, image):
    """Return an image's data from the local chunk store only."""
    image_info = read_image_info(site.records.get('image', image))
    (manifest,) = image_info.manifests
    return b''.join(
        ImageReader(site.store, image, manifest, NoSource()).read()[0]
    )


def is_listed(site, image):
    record = site.records.get('image', image)
    return record is not None and read_image_info(record).ready


def chunk_files(folder):
    return sorted(folder.glob('chunks-*'))
