# SPDX-License-Identifier: Apache-2.0
"""Images that fit, or do not, in a small chunk store."""

from geolab import uploads

from tests.support.agents import wait

MB = 1_000_000


SMALL = '21111111-2222-3333-4444-555555555555'


def create(site, image, data, **properties):
    manifest = uploads.create(
        site.records, site.store, site.name, image, data, **properties
    )
    site.agent.sync_service.written()
    return manifest


def fetch(site, image, manifest):
    wait(lambda: site.records.get('image', image))
    site.agent.transfers.fetcher.pull(image, manifest)
    site.agent.transfers.fetcher.close_idle_sessions(force=True)
