# SPDX-License-Identifier: Apache-2.0
"""Glance's data API over a metadata engine.

``load(url)`` returns an object with every function of
``glance.db.sqlalchemy.api`` that Glance's services and its data-API tests
call, with the same signatures.
"""

import functools
from collections.abc import Callable
from typing import Any

import webob.exc

from glance_geo import green
from glance_geo.core import errors
from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.records.limits import Limits
from glance_geo.db.calls import error_mapping
from glance_geo.db.calls.image_cache import ImageCacheCalls
from glance_geo.db.calls.image_lists import ImageListCalls, TagCalls
from glance_geo.db.calls.image_locations import LocationCalls
from glance_geo.db.calls.image_members import MemberCalls
from glance_geo.db.calls.image_properties import ImagePropertyCalls
from glance_geo.db.calls.image_usage import UsageCalls
from glance_geo.db.calls.images import ImageCalls
from glance_geo.db.calls.namespace_contents import (
    LabelCalls,
    ObjectCalls,
    PropertyCalls,
)
from glance_geo.db.calls.namespaces import NamespaceCalls
from glance_geo.db.calls.new_locations import Verify, trusting
from glance_geo.db.calls.placement import ANYWHERE, ImagePlacement, Placing
from glance_geo.db.calls.resource_types import ResourceTypeCalls
from glance_geo.db.calls.tasks import TaskCalls
from glance_geo.db.records.record_store import RecordStore
from glance_geo.db.site_records import open_records


class NoAgent:
    """The node agent of a data API that no agent serves."""

    def changed(self) -> None:
        pass

    def check_member(self) -> None:
        pass

    def claim_home(self, image_id: str) -> None:
        raise errors.HomeUnreachable('no agent is configured at this site')


def _answering(
    call: Callable[..., Any], records: RecordStore
) -> Callable[..., Any]:
    """Make what fails in a call an answer for Glance's callers."""

    @functools.wraps(call)
    def answer(*arguments: Any, **options: Any) -> Any:
        try:
            found = call(*arguments, **options)
            error_mapping.worked()
            # Glance counts on it: its own calls wait for a database server.
            green.give_way()
            return found
        except (UnicodeEncodeError, OverflowError) as error:
            # JSON may name halves of characters, and integers of any size.
            raise webob.exc.HTTPBadRequest(
                explanation='A value can not be stored: it has half a '
                'character, or is too large a number'
            ) from error
        except (errors.GeoError, OSError, ValueError) as error:
            # Glance would show a ValueError's text to whoever uploads.
            raise error_mapping.refusal(
                call.__name__, error, records.site
            ) from error

    return answer


_PARTS = (
    ImageCalls,
    ImagePropertyCalls,
    LocationCalls,
    ImageListCalls,
    UsageCalls,
    TagCalls,
    MemberCalls,
    TaskCalls,
    NamespaceCalls,
    ObjectCalls,
    PropertyCalls,
    LabelCalls,
    ResourceTypeCalls,
    ImageCacheCalls,
)


class DataAPI:
    """Every function of the data API, bound to one engine.

    :ivar records: the site's records
    :ivar placement: checks and completes the placement of images
    """

    def __init__(
        self,
        records: RecordStore,
        node_agent: NodeAgent,
        scheme: Callable[[], str | None] = lambda: None,
        verify: Verify = trusting,
        placing: Placing = ANYWHERE,
    ):
        self.records = records
        self.placement = ImagePlacement(records, placing)
        for part in _PARTS:
            calls = part(records, node_agent, scheme, verify, self.placement)
            # A part's own public methods; what it inherits belongs to the
            # part that defines it.
            for name in vars(part):
                if not name.startswith('_'):
                    setattr(
                        self, name, _answering(getattr(calls, name), records)
                    )

    def configure(self) -> None:
        """Nothing to do: Glance calls it on the module that it expects."""

    def clear_db_env(self) -> None:
        """Nothing is kept that a test would have to clear."""

    def get_engine(self) -> 'DataAPI':
        """Return what ``metadef_files`` loads into; there is no SQL engine."""
        return self

    def reset(self) -> None:
        """Remove everything that the engine holds (for tests)."""
        self.records.engine.reset()
        self.records.renew_incarnation()

    def close(self) -> None:
        """Release the engine."""
        self.records.engine.close()


def load(
    url: str,
    site: str = 'local',
    node: str | None = None,
    node_agent: NodeAgent | None = None,
    fence_dir: str | None = None,
    has_peers: bool = False,
    scheme: Callable[[], str | None] = lambda: None,
    limits: Limits | None = None,
    verify: Verify = trusting,
    placing: Placing = ANYWHERE,
    **options: Any,
) -> DataAPI:
    """Return the data API over the engine at a URL.

    :param url: ``sqlite:////path``, ``memory://``, …
    :param site: the name of the site whose writes these are
    :param node: the node's name; engines for one node refuse a second
    :param fence_dir: for what must not be put back with the metadata
    :param has_peers: whether the site is to have what others have
    :param scheme: of the driver that answers for bits which only other sites
        can read; asked once requests come
    :param limits: of what users may have stored; None: the defaults
    :param verify: looks at each location of ours that is set
    :param placing: what the operator says of where images are to be
    :raises ConfigurationInvalid: the URL or the engine behind it is unusable
    """
    node_agent = node_agent or NoAgent()
    records = open_records(
        url, site, node, node_agent, fence_dir, has_peers, limits, **options
    )
    return DataAPI(records, node_agent, scheme, verify, placing)
