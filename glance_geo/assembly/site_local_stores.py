# SPDX-License-Identifier: Apache-2.0
"""Gives the agent access to site-local Glance stores, such as Ceph or a file
system, whose data is available at only one site.
"""

import threading
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from oslo_config import cfg

from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.replication.replicas.glance_backend import SiteLocalStores

# Store types that are not site-local: global stores, and read-only HTTP.
_NON_LOCAL_TYPES = ('geo', 'ipfs', 'http')
_SERVICE = 'keystone_authtoken'
_SECONDS = 60.0
_TEXT_MAXIMUM = 300


def assemble(conf: cfg.ConfigOpts) -> SiteLocalStores:
    """Return the agent's access to the site-local stores.

    :raises ConfigurationInvalid: ``geo_materialize`` names an unsuitable store
    """
    return SiteLocalStores(
        names(conf),
        default_store(conf),
        image_copier(conf),
        location_deleter(conf),
    )


def location_deleter(
    conf: cfg.ConfigOpts,
) -> Callable[[str, str | None], None]:
    """Return a function ``free(url, store)`` that deletes a location's image
    data.

    The function raises ``StoreUnusable`` if the data may still exist. It opens
    Glance's stores on first use, because most agents never need them.
    """
    lock = threading.Lock()
    opened = False

    def free(url: str, store: str | None) -> None:
        nonlocal opened
        import glance_store
        from glance_store import exceptions

        try:
            with lock:
                if not opened:
                    glance_store.register_store_opts(conf)
                    glance_store.create_multi_stores(conf)
                    opened = True
            if store not in conf.enabled_backends:
                raise errors.StoreUnusable(
                    'cannot delete the image data: enabled_backends names '
                    f'no store {store}'
                )
            glance_store.delete(url, store)
        except (exceptions.NotFound, exceptions.StoreDeleteNotSupported):
            pass  # already deleted, or the store is read-only
        except errors.StoreUnusable:
            raise
        except Exception as error:  # store drivers raise arbitrary exceptions
            raise errors.StoreUnusable(f'store {store}: {error}') from error

    return free


def names(conf: cfg.ConfigOpts) -> frozenset[str]:
    """Return the names of the writable site-local stores: all enabled stores
    except those of type geo, ipfs or http.
    """
    return frozenset(
        name
        for name, kind in (conf.enabled_backends or {}).items()
        if kind not in _NON_LOCAL_TYPES
    )


def default_store(conf: cfg.ConfigOpts) -> str:
    """Return the store named by the ``geo_materialize`` option, or '' if
    unset.

    Images are copied into this store unless they name another.

    :raises ConfigurationInvalid: the store is not a writable site-local store
    """
    name: str = conf[options.GROUP].geo_materialize
    if name and name not in names(conf):
        raise errors.ConfigurationInvalid(
            f'[{options.GROUP}] geo_materialize = {name} is not a writable '
            'site-local store: enabled_backends has '
            f'{", ".join(sorted(names(conf))) or "no store"} of that kind'
        )
    return name


def image_copier(conf: cfg.ConfigOpts) -> Callable[[str, str], None]:
    """Return a function ``copy(image, store)`` that starts a ``copy-image``
    import.

    The function calls glance-api at ``worker_self_reference_url`` with the
    credentials in ``[keystone_authtoken]``. It raises ``Unreachable`` for a
    failure that affects all images, and ``PeerRefused`` if Glance rejects this
    image.
    """
    if 'worker_self_reference_url' not in conf:
        conf.register_opt(cfg.StrOpt('worker_self_reference_url'))
    session: Any = None

    def copy(image: str, store: str) -> None:
        nonlocal session
        from keystoneauth1 import exceptions

        url = conf.worker_self_reference_url
        if not url:
            raise errors.Unreachable(
                'worker_self_reference_url is not set: set it to the URL of '
                "this node's glance-api"
            )
        try:
            if session is None:
                session = _session(conf)
            response = session.post(
                f'{url.rstrip("/")}/v2/images/{quote(image, "")}/import',
                json={'method': {'name': 'copy-image'}, 'stores': [store]},
                raise_exc=False,
                connect_retries=0,
            )
        except exceptions.ClientException as error:
            raise errors.Unreachable(f'glance-api: {error}') from error
        if response.status_code == 202:
            return
        reason = (
            f'glance-api returned HTTP {response.status_code}: '
            f'{" ".join(response.text.split())[:_TEXT_MAXIMUM]}'
        )
        if response.status_code == 401 or response.status_code >= 500:
            raise errors.Unreachable(reason)  # not specific to this image
        raise errors.PeerRefused(reason)

    return copy


def _session(conf: cfg.ConfigOpts) -> Any:
    """Return a Keystone session for Glance's service user.

    :raises Unreachable: no service user is configured
    """
    from keystoneauth1 import loading

    loading.register_auth_conf_options(conf, _SERVICE)
    loading.register_session_conf_options(conf, _SERVICE)
    user = loading.load_auth_from_conf_options(conf, _SERVICE)
    if user is None:
        raise errors.Unreachable(
            f"[{_SERVICE}] has no auth_type: configure Glance's service "
            'user there, so that the agent can call glance-api'
        )
    return loading.load_session_from_conf_options(
        conf, _SERVICE, auth=user, timeout=_SECONDS
    )
