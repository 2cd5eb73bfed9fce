# SPDX-License-Identifier: Apache-2.0
"""Glance's data API, implemented on a metadata backend.

``load(url)`` returns an object that replaces ``glance.db.sqlalchemy.api``. The
object has every function that Glance's services and data API tests call, with
the same signatures.
"""

import functools
from collections.abc import Callable, Sequence
from typing import Any

import webob.exc

from glance_geo import green
from glance_geo.core import errors
from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.placement.defaults import DefaultPlacement
from glance_geo.core.records.limits import MetadataLimits
from glance_geo.db.calls import error_mapping
from glance_geo.db.calls.image_cache import ImageCacheCalls
from glance_geo.db.calls.image_lists import ImageListCalls, TagCalls
from glance_geo.db.calls.image_locations import LocationCalls
from glance_geo.db.calls.image_members import MemberCalls
from glance_geo.db.calls.image_properties import ImagePropertyCalls
from glance_geo.db.calls.image_usage import UsageCalls
from glance_geo.db.calls.images import ImageCalls
from glance_geo.db.calls.namespace_contents import (
    MetadefObjectCalls,
    MetadefPropertyCalls,
    MetadefTagCalls,
)
from glance_geo.db.calls.namespaces import NamespaceCalls
from glance_geo.db.calls.new_locations import (
    LocationVerifier,
    skip_verification,
)
from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.calls.resource_types import ResourceTypeCalls
from glance_geo.db.calls.tasks import TaskCalls
from glance_geo.db.records.record_store import RecordStore
from glance_geo.db.site_records import open_records


class NoAgent:
    """Stands in for the agent client on a node that runs no agent.

    The agent is the daemon that communicates with other sites. Change
    notifications and membership checks do nothing, and a request to take over
    an image from its home site raises ``HomeUnreachable``.
    """

    def changed(self) -> None:
        pass

    def check_member(self) -> None:
        pass

    def catch_up(self, has_arrived: Callable[[], bool]) -> None:
        pass

    def claim_home(self, image_id: str) -> None:
        raise errors.HomeUnreachable(
            f'cannot contact the home site of image {image_id}: no agent is '
            'configured at this site'
        )

    def widen_placement(self, image_id: str, changes: dict[str, Any]) -> None:
        raise errors.HomeUnreachable('no agent is configured at this site')


def _with_http_errors(
    call: Callable[..., Any], records: RecordStore
) -> Callable[..., Any]:
    """Wrap a data API function so that its failures become HTTP errors."""

    @functools.wraps(call)
    def answer(*arguments: Any, **options: Any) -> Any:
        try:
            result = call(*arguments, **options)
            error_mapping.record_success()
            # Glance expects database calls to yield to other green threads, as
            # calls to a database server do.
            green.yield_control()
            return result
        except (UnicodeEncodeError, OverflowError) as error:
            # JSON allows unpaired surrogates and integers of any size.
            raise webob.exc.HTTPBadRequest(
                explanation='Cannot store a value of this request: it '
                'contains an unpaired Unicode surrogate or a number that is '
                'too large'
            ) from error
        except (errors.GeoError, OSError, ValueError) as error:
            # Translate ValueError too, because Glance would show its text to
            # the user who uploads.
            raise error_mapping.to_http_error(
                call.__name__, error, records.site
            ) from error

    return answer


_CALL_CLASSES = (
    ImageCalls,
    ImagePropertyCalls,
    LocationCalls,
    ImageListCalls,
    UsageCalls,
    TagCalls,
    MemberCalls,
    TaskCalls,
    NamespaceCalls,
    MetadefObjectCalls,
    MetadefPropertyCalls,
    MetadefTagCalls,
    ResourceTypeCalls,
    ImageCacheCalls,
)


class DataAPI:
    """All functions of Glance's data API, bound to one site's record store.

    The constructor copies the functions from the classes in
    ``glance_geo.db.calls``. See ``load`` for its parameters.

    :ivar records: the site's record store
    :ivar placement: validates the placement properties of images, and applies
        default placements
    """

    def __init__(
        self,
        records: RecordStore,
        node_agent: NodeAgent,
        scheme: Callable[[], str | None] = lambda: None,
        verify: LocationVerifier = skip_verification,
        default_placement: Sequence[DefaultPlacement] = (),
    ):
        self.records = records
        self.placement = ImagePlacement(records, default_placement)
        for call_class in _CALL_CLASSES:
            calls = call_class(
                records, node_agent, scheme, verify, self.placement
            )
            # Copy only the public methods that the class itself defines.
            # Inherited methods are copied from their defining class.
            for name in vars(call_class):
                if not name.startswith('_'):
                    setattr(
                        self,
                        name,
                        _with_http_errors(getattr(calls, name), records),
                    )

    def configure(self) -> None:
        """Do nothing. Glance calls this hook on every data API module."""

    def clear_db_env(self) -> None:
        """Do nothing. Glance's tests call this hook to drop cached database
        connections, and this class caches none.
        """

    def get_engine(self) -> 'DataAPI':
        """Return this object in place of an SQLAlchemy engine.

        Glance's tests pass the result to the loader of metadata definitions,
        which writes through the data API.
        """
        return self

    def reset(self) -> None:
        """Delete all data in the metadata backend. For tests only."""
        self.records.backend.reset()
        self.records.rollbacks.renew_incarnation()

    def close(self) -> None:
        """Close the connections to the metadata backend."""
        self.records.backend.close()


def load(
    url: str,
    site: str = 'local',
    node: str | None = None,
    node_agent: NodeAgent | None = None,
    fence_dir: str | None = None,
    has_peers: bool = False,
    scheme: Callable[[], str | None] = lambda: None,
    limits: MetadataLimits | None = None,
    verify: LocationVerifier = skip_verification,
    default_placement: Sequence[DefaultPlacement] = (),
    **options: Any,
) -> DataAPI:
    """Open a metadata backend and return Glance's data API on top of it.

    :param url: the backend's URL, such as ``sqlite:////path`` or ``memory://``
    :param site: name of the local site, to which all writes are attributed
    :param node: name of the local node; single-node backends reject a second
        node
    :param node_agent: client of this node's agent; None if no agent runs
    :param fence_dir: directory for the fence, which is used to detect a
        rollback of the metadata and must not be restored with it
    :param has_peers: whether this site replicates metadata with other sites
    :param scheme: returns the URL scheme of placeholder locations, which
        represent image data that only other sites can read; called only while
        requests are served
    :param limits: limits on the metadata that users store; None selects the
        defaults
    :param verify: verifies each geo location before it is stored
    :param default_placement: the operator's default placements
    :param options: passed to the backend
    :raises ConfigurationInvalid: the URL is invalid or the backend is unusable
    """
    node_agent = node_agent or NoAgent()
    records = open_records(
        url, site, node, node_agent, fence_dir, has_peers, limits, **options
    )
    return DataAPI(records, node_agent, scheme, verify, default_placement)
