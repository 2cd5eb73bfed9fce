# SPDX-License-Identifier: Apache-2.0
"""Keeps computed properties out of Glance's ``image_property_quota``.

Glance counts every property that the data API returns, except its own
``os_glance_*``. It has no option or hook for other exceptions.
"""

from collections.abc import Mapping
from typing import Any

from glance_geo.core.records.resolution import COMPUTED


def install() -> None:
    """Exempt computed image properties from Glance's property quota.

    These properties are added when an image is read, and therefore must
    not count against ``image_property_quota``. This patches Glance's quota
    check in the current process, and is safe to call again.
    """
    from glance.quota import ImageRepoProxy

    stock = ImageRepoProxy._enforce_image_property_quota
    if stock.__module__ == __name__:
        return

    def enforce(repository: Any, properties: Mapping[str, str]) -> None:
        # Glance's ExtraProperties class supports keys(), but not iteration.
        names = set(properties.keys()).difference(COMPUTED)
        stock(repository, {name: properties[name] for name in names})

    ImageRepoProxy._enforce_image_property_quota = enforce
