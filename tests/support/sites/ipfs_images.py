# SPDX-License-Identifier: Apache-2.0
"""Helpers for images that are stored in a lab's IPFS nodes."""

import json

from tests.support.sites.labs import command, geo_json


def of(lab, site, image):
    return [
        row
        for row in geo_json(lab, site, 'ipfs', 'show')
        if row['image'] == image
    ]


def replica_states(lab, site, image):
    rows = json.loads(
        command(lab, site, 'glance-geo', 'image', 'show', image, '-f', 'json')
    )
    return {
        row['site']: row['state'] for row in rows if row['store'] == 'swarm'
    }
