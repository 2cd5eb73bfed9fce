# SPDX-License-Identifier: Apache-2.0
"""The paste filter that serves ``/v2/geo``: ``egg:glance_geo#geo``."""

from collections.abc import Callable
from typing import Any

from oslo_config import cfg

from glance_geo.assembly import rest
from glance_geo.rest.middleware import GeoMiddleware


def filter_factory(
    global_conf: dict[str, str], **local_conf: str
) -> Callable[[Any], GeoMiddleware]:
    """Return the paste filter that serves the ``/v2/geo`` API.

    The filter must follow ``context`` in the pipeline. It has no options, and
    opens no resources before its first request.
    """
    return lambda glance: GeoMiddleware(glance, lambda: rest.site(cfg.CONF))
