# SPDX-License-Identifier: Apache-2.0
"""Builds the components of ``glance-geo backup restore --image``."""

import contextlib
from collections.abc import Iterator

from oslo_config import cfg

from glance_geo.assembly import metadata, stores
from glance_geo.conf import location_keys, store_options
from glance_geo.operations.adoption.verification import GeoStore
from glance_geo.operations.image_restore import ImageRestorer


@contextlib.contextmanager
def open_restorer(conf: cfg.ConfigOpts) -> Iterator[ImageRestorer]:
    """Open this node's metadata and geo store to restore images into them.

    :raises ConfigurationInvalid: an option is invalid
    :raises StoreUnusable: the store cannot be opened
    """
    name, _ = store_options.store_directory(conf)
    data_api = metadata.installed_data_api(conf)
    with contextlib.closing(stores.chunk_store(conf)) as chunks:
        yield ImageRestorer(
            data_api.records,
            GeoStore(name, chunks, conf[name].geo_dedup_scope == 'site'),
            location_keys.of(conf).signing,
            data_api.placement,
        )
