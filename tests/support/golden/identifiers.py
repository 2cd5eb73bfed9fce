# SPDX-License-Identifier: Apache-2.0
"""Values that all releases must compute identically from the same input."""

from geolab import uploads

from glance_geo.core.images import location, manifest
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.placement import replica_set, shards
from glance_geo.core.records import (
    codec,
    deletion_markers,
    digest_tree,
    image_fields,
    replica_index,
    vectors,
)
from glance_geo.core.records.record import Unreadable
from glance_geo.core.transfer.priority import Priority
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.ipfs.pins import PinReferences
from tests.support.golden.samples import CID, CONTENT, IMAGE, NONCE, noise
from tests.support.image_data.chunks import put

_SITES = ['lyon', 'nantes', 'paris', 'rennes']


def _chunking(directory):
    store = ChunkStore(directory)
    try:
        name = put(
            store, CONTENT + noise(1 << 20) + b'x' * 300_000, IMAGE
        ).manifest
        view = store.view([IMAGE], name)
        (ref,) = manifest.parse_root(view.load([name])[0][name]).segments
        extents = manifest.parse_segment(
            ref, view.load([ref.name])[0][ref.name]
        )
    finally:
        store.close()
    return {
        'chunks': [[extent.length, extent.name] for extent in extents],
        'manifest': name,
    }


def _large_manifest():
    builder = manifest.ManifestBuilder()
    for number in range(20_000):
        list(builder.add(manifest.Extent(32768, noise(32, b'%d' % number))))
    list(builder.finish())
    return builder.root()


def compute(directory):
    """Return the values by name, with a new directory as scratch space."""
    names = [noise(32, bytes([number])) for number in range(8)]
    signing = (NONCE, 'k1', uploads.KEY)
    pins = PinReferences(None, 'ipfs')
    return {
        **_chunking(directory),
        'segment boundaries': _large_manifest(),
        'geo location': location.issue('geo', IMAGE, names[0], *signing).uri,
        'ipfs location': location.issue_ipfs('ipfs', IMAGE, CID, *signing).uri,
        'remote location': location.RemoteLocation(
            'geo', IMAGE, ('paris',)
        ).uri,
        'location key fingerprint': location.fingerprint(uploads.KEY),
        'IPFS references': [
            pins.pin_name,
            pins._references_dir,
            pins._requests_dir,
            pins._name(PinReference(IMAGE, CID, NONCE)),
        ],
        'shards': [shards.sites_for_chunk(name, _SITES, 2) for name in names],
        'shard layout': shards.layout_id(_SITES, 2),
        'coordinators': [
            replica_set.coordinator_site(name.hex(), None, _SITES, ())
            for name in names
        ],
        'vector digest': vectors.digest(
            {'paris.1-000000000000': 7, 'lyon.': 2}
        ),
        'Merkle position': digest_tree.key_hash(f'image/{IMAGE}'),
        'replica index pages': replica_index.keys('paris/paris', IMAGE),
        'owner hash': deletion_markers.owner_hash('demo'),
        'row ID': image_fields.stable_id(IMAGE, 'guest'),
        'placeholder': codec.encode(
            Unreadable(
                f'image/{IMAGE}', 'damaged', ('paris.1-000000000000', 7)
            )
        ),
        'priorities': {priority.name: priority.value for priority in Priority},
    }
