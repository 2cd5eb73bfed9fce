# SPDX-License-Identifier: Apache-2.0
"""The base class and helpers shared by all data API functions."""

from collections.abc import Callable, Mapping
from typing import Any

import webob.exc
from glance.common import exception, utils
from oslo_utils import timeutils

from glance_geo.core import errors
from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records import access, image_fields, resolution
from glance_geo.core.records.record import REMOVED
from glance_geo.db.calls.image_home import HomeClaims
from glance_geo.db.calls.new_locations import LocationVerifier
from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.records.record_store import Change, RecordStore

# Glance's API rejects 4-byte characters because MySQL's utf8 cannot store
# them. Reject them here too, so that a migration to SQL loses no images.
check_4byte = utils.no_4byte_params(lambda *arguments: None)


def not_found(image_id: str) -> exception.ImageNotFound:
    """Return Glance's ImageNotFound exception for an image ID."""
    return exception.ImageNotFound(f'No image found with ID {image_id}')


def now_us() -> int:
    """Return the current time in microseconds since the Unix epoch."""
    now = image_fields.to_us(timeutils.utcnow())
    assert now is not None
    return now


class DataAPICalls:
    """Base class for a group of related functions of Glance's data API."""

    def __init__(
        self,
        records: RecordStore,
        node_agent: NodeAgent,
        scheme: Callable[[], str | None],
        verify: LocationVerifier,
        placement: ImagePlacement,
    ):
        """Store the dependencies that all data API functions share.

        :param scheme: returns the URL scheme of placeholder locations, which
            represent image data that only other sites can read; it returns
            None if this site has no store driver for them
        :param verify: verifies each geo location before it is stored
        :param placement: applies the placement rules to writes
        """
        self._placement = placement
        self._verify = verify
        self._records = records
        self._node_agent = node_agent
        self._scheme = scheme
        self._home = HomeClaims(
            records.site, records, node_agent, self._update_image
        )

    def _update_image(
        self, image_id: str, change: Change, entry: Entry | None = None
    ) -> Any:
        """Update an image's record; see ``RecordStore.update``.

        Changes to a deleted image, such as the scrubber's, are marked as made
        with knowledge of the deletion.
        """

        placement: dict[str, Any] = {}

        def acknowledged_change(stored: Any) -> Mapping[str, Any] | None:
            changes = change(stored)
            if changes is None or stored is None:
                return changes
            if REMOVED in changes.values():
                # A removal leaves no value that would identify its author.
                time = resolution.resolved_values(stored).get('updated_at')
                changes = {'updated_at': time, **changes}
            placement.clear()
            placement.update(
                (name, changes[name]) for name in access.FIELDS & {*changes}
            )
            return resolution.acknowledge_deletion(stored, changes)

        try:
            return self._records.update(
                'image', image_id, acknowledged_change, entry
            )
        except errors.WideningForbidden as error:
            self._forward_placement(image_id, placement, error)
        return self._records.update('image', image_id, acknowledged_change)

    def _forward_placement(
        self, image_id: str, changes: dict[str, Any], denial: Exception
    ) -> None:
        """Ask the image's origin or a core site to widen its placement."""
        reason = str(denial)[0].upper() + str(denial)[1:]
        try:
            self._node_agent.widen_placement(image_id, changes)
        except errors.HomeUnreachable as error:
            raise webob.exc.HTTPConflict(
                explanation=f'{reason}, and the site that manages the '
                'image is unreachable. Try again later, or use a core site.'
            ) from error
        except errors.PeerRefused as error:
            raise webob.exc.HTTPForbidden(
                explanation=f'{reason}. This site cannot request the change, '
                'because it may not store the image or the image is '
                'protected. Make the change at a core site.'
            ) from error
