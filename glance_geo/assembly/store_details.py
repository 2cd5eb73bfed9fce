# SPDX-License-Identifier: Apache-2.0
"""Makes ``/v2/info/stores/detail`` work with geo and IPFS stores.

Glance can describe only the drivers that ship with glance_store. It has no
hook for other drivers, and fails the entire request if one is enabled.
"""

from __future__ import annotations

import sys
from typing import Any

from oslo_config import cfg

_SERVICE = 'glance.common.wsgi_app'
"""Only glance-api loads this module. It creates the controller after it has
requested the data API.
"""


def install() -> None:
    """Patch Glance's store discovery to describe geo and IPFS stores.

    Does nothing outside glance-api. Safe to call again.
    """
    if _SERVICE not in sys.modules:
        return
    from glance.api.v2 import discovery

    if discovery.InfoController.__module__ != __name__:
        discovery.InfoController = _extend_controller(discovery.InfoController)


def _extend_controller(stock: Any) -> Any:
    """Return a subclass of Glance's controller that gets the details of geo
    and IPFS stores from their drivers.
    """
    import glance_store

    def driver(store: dict[str, Any]) -> Any:
        return glance_store.get_store_from_store_identifier(store['id'])

    class Known(stock):  # type: ignore[misc]
        """Lists only the stores that Glance itself can describe."""

        def get_stores(self, req: Any) -> dict[str, Any]:
            return {
                'stores': [
                    store
                    for store in super().get_stores(req)['stores']
                    if not hasattr(driver(store), 'details')
                ]
            }

    class InfoController(stock):  # type: ignore[misc]
        def get_stores_detail(self, req: Any) -> dict[str, Any]:
            # Call Glance first, because it enforces the access policy.
            known = {
                store['id']: store
                for store in Known(self.policy).get_stores_detail(req)[
                    'stores'
                ]
            }
            return {
                'stores': [
                    known.get(store['id'])
                    or {
                        **store,
                        'type': cfg.CONF.enabled_backends[store['id']],
                        'properties': driver(store).details(),
                        'weight': cfg.CONF[store['id']].weight,
                    }
                    for store in self.get_stores(req)['stores']
                ]
            }

    return InfoController
