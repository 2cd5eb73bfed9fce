# SPDX-License-Identifier: Apache-2.0
"""The ``geo`` driver for glance_store, backed by the node's chunk store.

Enable it with ``enabled_backends = geo:geo``. The store name must be the same
at every site, because image locations contain it.
"""

from __future__ import annotations

import logging
import threading
import uuid
from collections.abc import Iterator
from typing import Any

from glance_store import capabilities, driver
from oslo_config import cfg

from glance_geo.conf import options, startup, store_options
from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.images.location import GeoLocation
from glance_geo.plugins.signed_store import SignedLocation, SignedStore
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from glance_geo.store.stall_limit import LimitedSource
from glance_geo.store.upload import upload

LOG = logging.getLogger(__name__)


def _raise_malloc_thresholds() -> None:
    """Make glibc reuse the buffers of a download.

    By default, malloc returns the buffers to the kernel after a few blocks,
    and the resulting page faults take up to a third of the CPU time. After a
    larger block is freed, malloc keeps up to twice its size in each arena; see
    "dynamic mmap threshold" in mallopt(3). Unlike a call to ``mallopt``, this
    leaves the operator's ``MALLOC_*`` settings in effect.
    """
    bytes(4 * 1024 * 1024)


class StoreLocation(SignedLocation):
    """Parses ``geo://`` image locations for glance_store."""

    KIND = GeoLocation


class Store(SignedStore):
    """glance_store driver that keeps image data in the node's chunk store."""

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
        try:
            if (
                startup.is_glance_program(self.conf)
                and options.GROUP in self.conf.config_source
                and not self._uses_sql()
            ):
                from glance_geo.assembly import stores

                stores.service_store(self.conf).close()
            self._chunks()
        except errors.IndexDamaged as error:
            LOG.error('Only metadata can be served: %s', error)
        _raise_malloc_thresholds()

    def _uses_sql(self) -> bool:
        return bool(self.conf[options.GROUP].metadata_backend == options.SQL)

    def _check_disk(self) -> None:
        """Check the disk of a Glance that started without opening metadata."""
        from glance_geo.assembly import stores

        if self._uses_sql():
            stores.check_disk(self.conf)

    def probe(self) -> None:
        """Test with a real write that the store can take an upload.

        :raises StoreFull, StoreUnusable: an upload would fail
        """
        self._check_disk()
        self._chunks().probe()

    def _chunks(self) -> ChunkStore:
        # Forking after the store is open is safe: its index handles that.
        with self._lock:
            if self._opened is None:
                from glance_geo.assembly import stores

                self._opened = stores.open_for_writing(
                    self.conf, self.backend_group
                )
            return self._opened

    def _source(self) -> Any:
        # Imported late, because the store must work without an agent.
        from glance_geo.assembly import local

        agent = local.chunk_source(self.conf)
        if agent is None:
            return NoSource()
        return LimitedSource(
            agent, agent.is_stalled, local.stall_limit(self.conf)
        )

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
            # Sign a dummy location to reject a bad image ID before the upload.
            location.issue(
                self.backend_group,
                image_id,
                bytes(32),
                nonce,
                *self._keys.signing(),
            )
            from glance_geo.assembly import stores

            self._check_disk()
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
                is_replica=stores.has_data(self.conf, image_id),
            )
            issued = location.issue(
                self.backend_group,
                image_id,
                stored.manifest,
                nonce,
                *self._keys.signing(),
            )
        LOG.info(
            'Image %s: stored %d bytes as manifest %s; %d bytes were new to '
            'this node',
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
            geo = self._location_for_read(location)
            stores.check_read_zone(self.conf, geo.image, geo.manifest)
            reader = ImageReader(
                self._chunks(), geo.image, geo.manifest, self._source()
            )
            stream, size = reader.read(offset or 0, chunk_size)
        return self._report_read(reader, stream), chunk_size or size

    def _report_read(
        self, reader: ImageReader, stream: Iterator[bytes]
    ) -> Iterator[bytes]:
        """Yield the stream, then report its cache hits and misses to the
        agent.
        """
        from glance_geo.assembly import local

        try:
            yield from stream
        finally:
            agent = local.chunk_source(self.conf)
            if agent is not None:
                agent.was_read(reader.hits, reader.misses)

    def get_size(self, location: Any, context: Any = None) -> int:
        """Verify the signature of a new location and return the image size in
        bytes.
        """
        with self._changing(location.store_location.image):
            geo = self._verified_location(location)
            return (
                ImageReader(
                    self._chunks(), geo.image, geo.manifest, self._source()
                )
                .manifest()
                .size
            )

    @capabilities.check
    def delete(self, location: Any, context: Any = None) -> None:
        """Queue an image location for garbage collection.

        The image data is deleted only after the image's record no longer lists
        the location.
        """
        geo = self._location_for_delete(location)
        if geo is None:
            return
        with self._changing(geo.image):
            self._chunks().refs.queue_check(geo.image, geo.manifest, geo.nonce)
