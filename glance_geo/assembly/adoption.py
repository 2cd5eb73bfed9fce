# SPDX-License-Identifier: Apache-2.0
"""Puts together what ``glance-geo store adopt`` works with."""

import contextlib
from collections.abc import Iterator

import glance_store
from glance_store import exceptions
from oslo_config import cfg

from glance_geo.assembly import metadata, site_local_stores, stores
from glance_geo.conf import location_keys, placement_options, store_options
from glance_geo.core import errors
from glance_geo.db.calls.placement import ImagePlacement, PlacementSettings
from glance_geo.operations.adoption.cleanup import OldCopyDeleter
from glance_geo.operations.adoption.copier import ImageCopier
from glance_geo.operations.adoption.source_store import (
    AdoptionState,
    NotAdopted,
)
from glance_geo.operations.adoption.verification import GeoStore


class GlanceStore:
    """An ``OldStore``, reached by its glance_store driver.

    :raises ConfigurationInvalid: the site has no such store of its own
    :raises StoreUnusable: the stores' drivers can't be set up
    """

    def __init__(self, conf: cfg.ConfigOpts, name: str):
        names = site_local_stores.names(conf)
        if name not in names:
            raise errors.ConfigurationInvalid(
                f'--from {name}: enabled_backends has '
                f'{", ".join(sorted(names)) or "no store"} that can be '
                f'adopted; configure the old store there, beside the geo store'
            )
        self.name = name
        try:
            glance_store.register_store_opts(conf)
            glance_store.create_multi_stores(conf)
            self._drivers = {
                each: glance_store.get_store_from_store_identifier(each)
                for each in names
            }
        except Exception as error:  # whatever a store's driver trips over
            raise errors.StoreUnusable(
                f'the stores of enabled_backends can not be opened: {error}'
            ) from error

    def may_have(self, url: str, store: str | None) -> bool:
        if store in self._drivers:
            return store == self.name
        # A Glance with a single store named none, and stores get renamed.
        able = {
            name: driver.url_prefix or ''
            for name, driver in self._drivers.items()
            if url.partition(':')[0] in driver.get_schemes()
        }
        fitting = [name for name in able if url.startswith(able[name])]
        if fitting:
            return self.name == max(fitting, key=lambda name: len(able[name]))
        # What no store can read is taken too, so that the report names it.
        return self.name in able or not able

    def read(self, url: str) -> Iterator[bytes]:
        try:
            yield from glance_store.get(url, self.name)[0]
        except exceptions.NotFound as error:
            raise NotAdopted(
                AdoptionState.MISSING,
                f'store {self.name} does not have the data at this node; '
                f'mount or restore it, or delete the image',
            ) from error
        except Exception as error:  # whatever a store's driver trips over
            raise NotAdopted(
                AdoptionState.FAILED, self._told(url, error)
            ) from error

    def delete(self, url: str) -> None:
        try:
            glance_store.delete(url, self.name)
        except exceptions.NotFound:
            pass  # an earlier run was killed just after it
        except Exception as error:  # whatever a store's driver trips over
            raise errors.StoreUnusable(self._told(url, error)) from error

    def _told(self, url: str, error: Exception) -> str:
        # Locations of Swift and S3 may hold a password.
        return f'store {self.name}: {error}'.replace(url, 'the location')


@contextlib.contextmanager
def opened(
    conf: cfg.ConfigOpts, old: str
) -> Iterator[tuple[ImageCopier, OldCopyDeleter]]:
    """Open the site's metadata, its geo store, and the store of a name.

    :raises ConfigurationInvalid, StoreUnusable: naming what is wrong
    """
    name, _ = store_options.store_directory(conf)
    source = GlanceStore(conf, old)
    records = metadata.installed_data_api(conf).records
    signing = location_keys.of(conf).signing
    placing = PlacementSettings(
        placement_options.default_placement(conf),
        placement_options.replica_quotas(conf),
    )
    with contextlib.closing(stores.chunk_store(conf)) as chunks:
        geo = GeoStore(name, chunks, conf[name].geo_dedup_scope == 'site')
        yield (
            ImageCopier(
                records, source, geo, signing, ImagePlacement(records, placing)
            ),
            OldCopyDeleter(
                records, source, geo, site_local_stores.usual(conf)
            ),
        )
