# SPDX-License-Identifier: Apache-2.0
"""Observes and damages the replicas of images."""

import collections

from glance_geo.core.images.image_info import read_image_info
from glance_geo.replication.monitoring.metrics import StatusCollector
from tests.support.image_data.packs import flip

MB = 1_000_000


def shown(node, image):
    """Return the rows of ``glance-geo image show`` at a node, by site."""
    return {row['site']: row for row in node.run('image', 'show', image)}


def states(node, image):
    """Return the state of each site's replica, as a node shows it."""
    return {site: row['state'] for site, row in shown(node, image).items()}


def holders(nodes, image):
    """Return the nodes whose disks have all data of an image."""
    return [node for node in nodes if node.has(image)]


def create_and_read(cloud, home, data, *readers, **properties):
    """Upload an image, read it at other nodes, and return its ID.

    Afterwards, all sites have the reports of the cached replicas.
    """
    image = home.images.create(data, **properties)
    cloud.sync()
    for reader in readers:
        assert reader.images.download(image) == data
    cloud.sleep(5)
    cloud.sync()
    return image


def stored_chunks(node, image):
    """Return the view of an image's chunks in a node's store."""
    (manifest,) = read_image_info(node.records.get('image', image)).manifests
    return node.store.view([image], manifest)


def damage_manifest(node, image):
    """Flip a bit in the list of an image's chunks on a node's disk."""
    view = stored_chunks(node, image)
    name = view.manifest().segments[0].name
    position = view.locate([name])[name]
    file = f'{node.store.index.pack_file(position.pack)}.pack'
    flip(
        node.store.directory.packs / file,
        position.offset + position.stored // 2,
    )


def delete_packs(node):
    """Delete the files with a node's image data, but not their index."""
    for path in node.store.pack_files():
        path.unlink()


def metrics(node):
    """Return a node's Prometheus metrics, summed over their labels."""
    values = collections.Counter()
    for metric in StatusCollector(node.status).collect():
        for sample in metric.samples:
            values[sample.name] += sample.value
    return dict(values)
