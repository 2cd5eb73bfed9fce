# SPDX-License-Identifier: Apache-2.0
"""Builds the components of ``glance-geo store adopt``, which moves images from
an existing Glance store into the geo store.
"""

import contextlib
from collections.abc import Iterator

import glance_store
from glance_store import exceptions
from oslo_config import cfg

from glance_geo.assembly import metadata, site_local_stores, stores
from glance_geo.conf import location_keys, placement_options, store_options
from glance_geo.core import errors
from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.operations.adoption.cleanup import OldCopyDeleter
from glance_geo.operations.adoption.copier import ImageCopier
from glance_geo.operations.adoption.source_store import (
    AdoptionState,
    NotAdopted,
)
from glance_geo.operations.adoption.verification import GeoStore


class GlanceStore:
    """Reads and deletes image data in an existing store, through glance_store.

    This is the source from which ``glance-geo store adopt`` imports images.

    :param name: the store's name in ``enabled_backends``
    :raises ConfigurationInvalid: no site-local store has that name
    :raises StoreUnusable: the store drivers cannot be initialized
    """

    def __init__(self, conf: cfg.ConfigOpts, name: str):
        names = site_local_stores.names(conf)
        if name not in names:
            raise errors.ConfigurationInvalid(
                f'--from {name} is not a store that can be adopted: '
                'enabled_backends has '
                f'{", ".join(sorted(names)) or "no store"} that can be '
                'adopted; add the old store to enabled_backends, and keep the '
                'geo store'
            )
        self.name = name
        try:
            glance_store.register_store_opts(conf)
            glance_store.create_multi_stores(conf)
            self._drivers = {
                store: glance_store.get_store_from_store_identifier(store)
                for store in names
            }
        except Exception as error:  # store drivers raise arbitrary exceptions
            raise errors.StoreUnusable(
                f'cannot open the stores in enabled_backends: {error}'
            ) from error

    def may_have(self, url: str, store: str | None) -> bool:
        if store in self._drivers:
            return store == self.name
        # Match by URL: a single-store Glance records no store name, and stores
        # can be renamed.
        prefixes = {
            name: driver.url_prefix or ''
            for name, driver in self._drivers.items()
            if url.partition(':')[0] in driver.get_schemes()
        }
        matching = [
            name for name in prefixes if url.startswith(prefixes[name])
        ]
        if matching:
            return self.name == max(
                matching, key=lambda name: len(prefixes[name])
            )
        # Also claim URLs that no store can read, so that the report lists
        # them.
        return self.name in prefixes or not prefixes

    def read(self, url: str) -> Iterator[bytes]:
        try:
            yield from glance_store.get(url, self.name)[0]
        except exceptions.NotFound as error:
            raise NotAdopted(
                AdoptionState.MISSING,
                f'store {self.name} does not have the data of the image at '
                'this node; mount or restore the store, or delete the image',
            ) from error
        except Exception as error:  # store drivers raise arbitrary exceptions
            raise NotAdopted(
                AdoptionState.FAILED, self._redacted_message(url, error)
            ) from error

    def delete(self, url: str) -> None:
        try:
            glance_store.delete(url, self.name)
        except exceptions.NotFound:
            pass  # already deleted by an earlier, interrupted run
        except Exception as error:  # store drivers raise arbitrary exceptions
            raise errors.StoreUnusable(
                self._redacted_message(url, error)
            ) from error

    def _redacted_message(self, url: str, error: Exception) -> str:
        # Swift and S3 locations may contain a password.
        return f'store {self.name}: {error}'.replace(url, 'the location')


@contextlib.contextmanager
def open_adoption(
    conf: cfg.ConfigOpts, old: str
) -> Iterator[tuple[ImageCopier, OldCopyDeleter]]:
    """Open the components that move images from store ``old`` to the geo
    store.

    :returns: a context manager that yields a copier, which imports image data,
        and a deleter, which removes it from the old store
    :raises ConfigurationInvalid: an option is invalid, or ``old`` is unknown
    :raises StoreUnusable: a store cannot be opened
    """
    name, _ = store_options.store_directory(conf)
    source = GlanceStore(conf, old)
    records = metadata.installed_data_api(conf).records
    signing_key = location_keys.of(conf).signing
    default_placement = placement_options.default_placement(conf)
    with contextlib.closing(stores.chunk_store(conf)) as chunks:
        geo = GeoStore(name, chunks, conf[name].geo_dedup_scope == 'site')
        yield (
            ImageCopier(
                records,
                source,
                geo,
                signing_key,
                ImagePlacement(records, default_placement),
            ),
            OldCopyDeleter(
                records, source, geo, site_local_stores.default_store(conf)
            ),
        )
