# SPDX-License-Identifier: Apache-2.0
"""The agent's way to the stores that are this site's own."""

import threading
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from oslo_config import cfg

from glance_geo.conf import options
from glance_geo.core import errors

# Those of all sites, and one that Glance can only read.
_OTHERS = ('geo', 'ipfs', 'http')
_SERVICE = 'keystone_authtoken'
_SECONDS = 60.0
_TEXT_MAXIMUM = 300


def freeing(conf: cfg.ConfigOpts) -> Callable[[str, str | None], None]:
    """Return a function that frees a location, given its URL and its store.

    It raises StoreUnusable if the bits may still be there. Glance's stores
    are opened when they are needed first: most agents never do.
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
                    f'enabled_backends names no store {store}'
                )
            glance_store.delete(url, store)
        except (exceptions.NotFound, exceptions.StoreDeleteNotSupported):
            pass  # freed before, or never ours to free
        except errors.StoreUnusable:
            raise
        except Exception as error:  # whatever a store's driver trips over
            raise errors.StoreUnusable(f'store {store}: {error}') from error

    return free


def names(conf: cfg.ConfigOpts) -> frozenset[str]:
    """Return the names of the stores that are this site's own, and that can
    be filled."""
    return frozenset(
        name
        for name, kind in (conf.enabled_backends or {}).items()
        if kind not in _OTHERS
    )


def usual(conf: cfg.ConfigOpts) -> str:
    """Return the one of them for images that name none; '': none.

    :raises ConfigurationInvalid: it is not among them
    """
    name: str = conf[options.GROUP].geo_materialize
    if name and name not in names(conf):
        raise errors.ConfigurationInvalid(
            f'[{options.GROUP}] geo_materialize = {name}: enabled_backends '
            f'has {", ".join(sorted(names(conf))) or "no store"} that can be '
            f'filled at this site alone'
        )
    return name


def copying(conf: cfg.ConfigOpts) -> Callable[[str, str], None]:
    """Return a function that has this node's glance-api copy an image into a
    store; see ``materializing.Copy``.

    It does so as the user of ``[keystone_authtoken]``, at
    ``worker_self_reference_url``.
    """
    if 'worker_self_reference_url' not in conf:
        conf.register_opt(cfg.StrOpt('worker_self_reference_url'))
    session: Any = None

    def copy(image: str, store: str) -> None:
        nonlocal session
        from keystoneauth1 import exceptions

        url = conf.worker_self_reference_url
        if not url:
            raise errors.Unreachable('worker_self_reference_url is not set')
        try:
            if session is None:
                session = _session(conf)
            answer = session.post(
                f'{url.rstrip("/")}/v2/images/{quote(image, "")}/import',
                json={'method': {'name': 'copy-image'}, 'stores': [store]},
                raise_exc=False,
                connect_retries=0,
            )
        except exceptions.ClientException as error:
            raise errors.Unreachable(f'glance-api: {error}') from error
        if answer.status_code == 202:
            return
        why = (
            f'glance-api answers {answer.status_code}: '
            f'{" ".join(answer.text.split())[:_TEXT_MAXIMUM]}'
        )
        if answer.status_code == 401 or answer.status_code >= 500:
            raise errors.Unreachable(why)  # so it is for every image
        raise errors.PeerRefused(why)

    return copy


def _session(conf: cfg.ConfigOpts) -> Any:
    """Return what speaks for Glance's own user.

    :raises Unreachable: the configuration names none
    """
    from keystoneauth1 import loading

    loading.register_auth_conf_options(conf, _SERVICE)
    loading.register_session_conf_options(conf, _SERVICE)
    user = loading.load_auth_from_conf_options(conf, _SERVICE)
    if user is None:
        raise errors.Unreachable(
            f'[{_SERVICE}] has no auth_type: no user of Glance to ask it as'
        )
    return loading.load_session_from_conf_options(
        conf, _SERVICE, auth=user, timeout=_SECONDS
    )
