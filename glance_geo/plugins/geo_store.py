# SPDX-License-Identifier: Apache-2.0
"""``geo``: the glance_store driver over the chunk store.

``enabled_backends = geo:geo``, with the same store name at every site, since
locations carry it.
"""

from __future__ import annotations

import logging
import threading
import uuid
from collections.abc import Iterator
from typing import Any

from glance_store import capabilities, driver
from oslo_config import cfg

from glance_geo.conf import store_options
from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.images.location import GeoLocation
from glance_geo.plugins.signed_store import SignedLocation, SignedStore
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from glance_geo.store.upload import upload

LOG = logging.getLogger(__name__)


class StoreLocation(SignedLocation):
    """``geo://`` locations, for glance_store."""

    KIND = GeoLocation


class Store(SignedStore):
    """Glance's view of the node's chunk store."""

    SCHEME = location.SCHEME
    OPTIONS = store_options.store_opts

    EXAMPLE_URL = 'geo://<STORE>/<IMAGE>/<MANIFEST>/<NONCE>/<SIGNATURE>'

    def __init__(self, conf: cfg.ConfigOpts, backend: str | None = None):
        super().__init__(conf, backend=backend)
        self._lock = threading.Lock()
        self._opened: ChunkStore | None = None

    def details(self) -> dict[str, Any]:
        group = getattr(self.conf, self.backend_group)
        return {
            'data_dir': group.geo_store_datadir,
            'dedup_scope': group.geo_dedup_scope,
            'thin_provisioning': True,
        }

    def _configure(self) -> None:
        self._url_prefix = f'{self.SCHEME}://{self.backend_group}/'
        self._chunks()

    def _chunks(self) -> ChunkStore:
        # Servers may fork after this was opened: its index knows what to do.
        with self._lock:
            if self._opened is None:
                folder = getattr(
                    self.conf, self.backend_group
                ).geo_store_datadir
                if not folder:
                    raise errors.ConfigurationInvalid(
                        f'[{self.backend_group}] geo_store_datadir is not set'
                    )
                self._opened = ChunkStore(
                    folder,
                    store_options.store_owner(self.conf, self.backend_group),
                    **store_options.store_limits(
                        self.conf, self.backend_group
                    ),
                )
                self._opened.request_space = self._ask_room
            return self._opened

    def _source(self) -> Any:
        # Imported late: the store must work, and import, without an agent.
        from glance_geo.assembly import local

        return local.chunk_source(self.conf) or NoSource()

    def _ask_room(self) -> bool:
        """Have the agent make room, if it can; say whether there is some."""
        from glance_geo.assembly import local

        agent = local.chunk_source(self.conf)
        try:
            return agent is not None and agent.call('/room', {})['made']
        except errors.GeoError as error:
            LOG.debug('No room is made: %s', error)
            return False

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
        with self._changing(image_id):
            nonce = uuid.uuid4().hex[:16]
            # Signed with nothing yet: a bad image id fails before any byte.
            location.issue(
                self.backend_group,
                image_id,
                bytes(32),
                nonce,
                *self._keys.signing(),
            )
            from glance_geo.assembly import stores

            stores.check_upload_zone(self.conf, image_id)
            stored = upload(
                self._chunks(),
                image_id,
                nonce,
                image_file,
                image_size,
                hashing_algo,
                verifier,
                stores.dedup_project(
                    self.conf, self.backend_group, image_id, context
                ),
            )
            issued = location.issue(
                self.backend_group,
                image_id,
                stored.manifest,
                nonce,
                *self._keys.signing(),
            )
        LOG.info(
            'Image %s: stored %d bytes as manifest %s; %d bytes were '
            'new to this node',
            image_id,
            stored.size,
            stored.manifest.hex()[:16],
            stored.new_bytes,
        )
        metadata = {
            'store': self.backend_group,
            **stores.location_metadata(self.conf),
        }
        return (
            issued.uri,
            stored.size,
            stored.checksum,
            stored.multihash,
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
        from glance_geo.assembly import stores

        with self._reading(location.store_location.image):
            geo = self._listed(location)
            stores.check_read_zone(self.conf, geo.image, geo.manifest)
            reader = ImageReader(
                self._chunks(), geo.image, geo.manifest, self._source()
            )
            stream, size = reader.read(offset or 0, chunk_size)
        return self._noted(reader, stream), chunk_size or size

    def _noted(
        self, reader: ImageReader, stream: Iterator[bytes]
    ) -> Iterator[bytes]:
        """Tell the agent in the end what of it was here."""
        from glance_geo.assembly import local

        try:
            yield from stream
        finally:
            agent = local.chunk_source(self.conf)
            if agent is not None:
                agent.was_read(reader.hits, reader.misses)

    def get_size(self, location: Any, context: Any = None) -> int:
        """Return the size of what a location names that is to be set."""
        with self._changing(location.store_location.image):
            geo = self._offered(location)
            return (
                ImageReader(
                    self._chunks(), geo.image, geo.manifest, self._source()
                )
                .manifest()
                .size
            )

    @capabilities.check
    def delete(self, location: Any, context: Any = None) -> None:
        """Queue the location for removal.

        Metadata is the authority: the bits go once the image's record no
        longer lists the location, whoever asked for the deletion.
        """
        geo = self._given_up(location)
        if geo is None:
            return
        with self._changing(geo.image):
            self._chunks().refs.queue_check(geo.image, geo.manifest, geo.nonce)
