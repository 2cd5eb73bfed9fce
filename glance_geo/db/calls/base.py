# SPDX-License-Identifier: Apache-2.0
"""What the parts of the data API share: the records and a few checks."""

from collections.abc import Callable, Mapping
from typing import Any

from glance.common import exception, utils
from oslo_utils import timeutils

from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records import image_fields, resolution
from glance_geo.db.calls.new_locations import Verify, trusting
from glance_geo.db.calls.placement import ANYWHERE, ImagePlacement
from glance_geo.db.records.record_store import Change, RecordStore

# MySQL's utf8 can't hold 4-byte characters, so Glance's API refuses them; the
# same requests are refused here, or moving to SQL would lose images.
check_4byte = utils.no_4byte_params(lambda *arguments: None)


def not_found(image_id: str) -> exception.ImageNotFound:
    return exception.ImageNotFound(f'No image found with ID {image_id}')


def now_us() -> int:
    """Return the time in microseconds since 1970."""
    now = image_fields.to_us(timeutils.utcnow())
    assert now is not None
    return now


class Calls:
    """Base of the classes that make up the data API."""

    def __init__(
        self,
        records: RecordStore,
        node_agent: NodeAgent,
        scheme: Callable[[], str | None] = lambda: None,
        verify: Verify = trusting,
        placement: ImagePlacement | None = None,
    ):
        """Bind the calls.

        :param scheme: of this site's driver that answers for bits which only
            other sites can read, if there is one
        :param verify: looks at each location of ours that is set
        :param placement: checks and completes the placement of images
        """
        self._placement = placement or ImagePlacement(records, ANYWHERE)
        self._verify = verify
        self._records = records
        self._node_agent = node_agent
        self._scheme = scheme

    def _update_image(
        self, image_id: str, change: Change, entry: Entry | None = None
    ) -> Any:
        """Change an image's record; see ``RecordStore.update``.

        Also what is changed of a deleted image, as a scrubber does.
        """

        def knowing(present: Any) -> Mapping[str, Any] | None:
            changes = change(present)
            if changes is None or present is None:
                return changes
            return resolution.acknowledged(present, changes)

        return self._records.update('image', image_id, knowing, entry)
