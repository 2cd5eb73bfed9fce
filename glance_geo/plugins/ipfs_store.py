# SPDX-License-Identifier: Apache-2.0
"""The ``ipfs`` driver for glance_store, backed by the site's IPFS node.

Enable it with ``enabled_backends = swarm:ipfs``. The store name must be the
same at every site, because image locations contain it. The agent pins each
image at the sites that its placement requires.

glance-api loads every installed driver to list its options, so modules that
need the IPFS client library are imported lazily.
"""

from __future__ import annotations

import logging
import uuid
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from glance_store import capabilities, driver

from glance_geo import logs
from glance_geo.conf import store_options
from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.images.location import IPFSLocation
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.ipfs import cids
from glance_geo.plugins.signed_store import SignedLocation, SignedStore

if TYPE_CHECKING:
    from glance_geo.store.ipfs.node import IPFSNode
    from glance_geo.store.ipfs.reading import FileReader

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)
_DELETION = 'Queuing unpin requests at the IPFS node'


class StoreLocation(SignedLocation):
    """Parses ``ipfs://`` image locations for glance_store."""

    KIND = IPFSLocation


class Store(SignedStore):
    """glance_store driver that keeps image data in the site's IPFS node."""

    SCHEME = location.IPFS_SCHEME
    OPTIONS = store_options.ipfs_opts

    EXAMPLE_URL = (
        'ipfs://<CID>?store=<STORE>&image=<IMAGE>&nonce=<NONCE>&'
        'proof=<SIGNATURE>'
    )

    def details(self) -> dict[str, Any]:
        return {'ipfs_api': getattr(self.conf, self.backend_group).ipfs_api}

    def _configure(self) -> None:
        # Imported late: the driver must import without the assembly.
        from glance_geo.assembly import ipfs

        self._url_prefix = f'{self.SCHEME}://'
        # Do not require the node to be up yet.
        self._node: IPFSNode = ipfs.node(self.conf, self.backend_group)
        from glance_geo.store.ipfs.pins import PinReferences

        self._refs = PinReferences(self._node, self.backend_group)

    def _reader(self, parsed: IPFSLocation) -> FileReader:
        from glance_geo.store.ipfs.reading import FileReader

        return FileReader(self._node, parsed.image, cids.parse(parsed.cid))

    @driver.back_compat_add
    @capabilities.check
    def add(
        self,
        image_id: str,
        image_file: Any,
        image_size: int,
        hashing_algo: str,
        context: Any = None,
        verifier: Any = None,
    ) -> tuple[str, int, str, str, dict[str, Any]]:
        from glance_geo.assembly import stores
        from glance_geo.store.ipfs import writing

        with self._changing(image_id):
            nonce = uuid.uuid4().hex[:16]
            # Sign a dummy location to reject a bad image ID before the upload.
            location.issue_ipfs(
                self.backend_group, image_id, '', nonce, *self._keys.signing()
            )
            stores.check_upload_zone(self.conf, image_id)
            added = writing.write(
                self._node,
                self._refs,
                image_id,
                nonce,
                image_file,
                image_size,
                hashing_algo,
                verifier,
            )
            issued = location.issue_ipfs(
                self.backend_group,
                image_id,
                added.cid,
                nonce,
                *self._keys.signing(),
            )
        LOG.info(
            'Image %s: stored %d bytes at IPFS node %s as %s',
            image_id,
            added.size,
            self._node.address,
            added.cid,
        )
        metadata = {
            'store': self.backend_group,
            **stores.location_metadata(self.conf),
        }
        return (
            issued.uri,
            added.size,
            added.checksum,
            added.multihash,
            metadata,
        )

    @capabilities.check
    def get(
        self,
        location: Any,
        offset: int = 0,
        chunk_size: int | None = None,
        context: Any = None,
    ) -> tuple[Iterator[bytes], int]:
        from glance_geo.assembly import local, stores

        with self._reading(location.store_location.image):
            parsed = self._location_for_read(location)
            stores.check_placement(self.conf, parsed.image, parsed.cid)
            reader = self._reader(parsed)

            def pieces() -> Iterator[bytes]:
                stream, _ = reader.read(offset or 0, chunk_size)
                yield b''  # the first bytes are loaded
                yield from stream

            limited = local.stall_limit(self.conf).stream(
                pieces(), reader.is_stalled
            )
            next(limited)
            return limited, chunk_size or reader.size()

    def get_size(self, location: Any, context: Any = None) -> int:
        """Verify the signature of a new location and return the image size in
        bytes.
        """
        with self._changing(location.store_location.image):
            return self._reader(self._verified_location(location)).size()

    @capabilities.check
    def delete(self, location: Any, context: Any = None) -> None:
        """Queue an image location for unpinning.

        The agent unpins the file only after no image record lists it.
        """
        parsed = self._location_for_delete(location)
        if parsed is None:
            return
        try:
            self._refs.request_unpin(
                PinReference(parsed.image, parsed.cid, parsed.nonce)
            )
        except (
            errors.Unreachable,
            errors.PeerRefused,
            errors.IPFSFailed,
        ) as error:
            # The record also shows the deletion, so the agent will retry.
            INCIDENTS.failed(_DELETION, error)
        else:
            INCIDENTS.succeeded(_DELETION)
