# SPDX-License-Identifier: Apache-2.0
"""Tells the data API which fields a PATCH request assigns.

Glance saves all values of an image. The data API alone therefore cannot tell
that a user has set a field to its shown value in order to resolve a conflict.
"""

from typing import Any


def install() -> None:
    """Wrap Glance's handler of PATCH requests. Safe to call again."""
    from glance.api.v2.images import ImagesController

    from glance_geo.db.calls import baselines

    stock = ImagesController.update
    if stock.__module__ == __name__:
        return

    def update(controller: Any, req: Any, image_id: str, changes: Any) -> Any:
        with baselines.assigning(change['path'][0] for change in changes):
            return stock(controller, req, image_id, changes)

    ImagesController.update = update
