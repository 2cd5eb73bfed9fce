# SPDX-License-Identifier: Apache-2.0
"""The calls from glance-api and commands to the agent of the same node.

Each call is a request class, a response class and a ``LocalRoute``. The
messages follow the rules of the ``messages`` module, so glance-api can use an
agent of the next release during an upgrade. All calls are idempotent.
"""

import dataclasses
import enum
from collections.abc import Callable
from typing import Any, Generic, Literal, NamedTuple

import msgspec

from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.core.progress_context import Step
from glance_geo.core.status import (
    AgentStatus,
    DrainStatus,
    PeerStatus,
    TransfersStatus,
    to_document,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.rpc.messages import (
    Count,
    Empty,
    Message,
    PlacementRequest,
    Request,
    Response,
    Unchecked,
)

NamedValues = dict[str, Any]
"""Values by name, which commands display without interpreting them."""


class Result(Message, frozen=True, omit_defaults=False):
    """The base class of responses, which carry all of their fields."""


# -- reads and uploads --------------------------------------------------------
class FetchRequest(Message, frozen=True):
    """Requests the chunks that a read lacks; see ``ChunkSource.ensure``.

    :ivar kept: store the chunks if possible, instead of returning them
    :ivar purpose: a ``Priority``
    """

    image: str
    manifest: bytes
    names: list[bytes]
    kept: bool = True
    purpose: int = Priority.READ.value
    reading: ReadPosition | None = None


class FetchResponse(Result, frozen=True):
    """The content of the chunks that were not stored, by name."""

    chunks: dict[bytes, bytes] = {}


class StallRequest(Message, frozen=True):
    """Asks whether the sources of an image are silent."""

    image: str
    manifest: bytes


class StallResponse(Result, frozen=True):
    """Whether no source of the image has sent data or answered a probe."""

    is_stalled: bool


class ImageQuery(Message, frozen=True):
    """A request whose only argument is an image ID."""

    image: str


class CatchUpRequest(Message, frozen=True):
    """Requests the writes that other sites have made so far.

    :ivar timeout: a site is not awaited if its running exchange has already
        taken this many seconds
    :ivar since: None to start; then the value from the first response
    """

    timeout: float
    since: float | None = None


class CatchUpResponse(Result, frozen=True):
    """The state of a catch-up.

    :ivar since: the start of the catch-up, on the agent's monotonic clock
    :ivar is_done: no further site is awaited
    """

    since: float
    is_done: bool


class SpaceRequest(Message, frozen=True):
    """Requests space in a full chunk store.

    :ivar is_replica: the data is also stored elsewhere, unlike an upload
    """

    is_replica: bool = False


class FreedSpace(Result, frozen=True):
    """Reports whether the agent could free space in the chunk store."""

    made: bool


# -- replicas -----------------------------------------------------------------
class ReplicaProgress(Result, frozen=True):
    """The live progress of an image across the cluster.

    :ivar reports: encoded replica reports
    :ivar away: the unreachable sites
    :ivar missing: describes the image's missing replicas, if there are any
    """

    reports: list[Unchecked]
    away: list[str] = []
    missing: str | None = None


class LiveReportsRequest(Message, frozen=True):
    """Requests the current replica reports of all nodes of some sites."""

    image: str
    sites: list[str]


class PullsRequest(Message, frozen=True):
    """Requests one page of the unfinished downloads, sorted by image ID.

    :ivar after: the last image ID of the previous page
    :ivar failed: select only downloads that failed or do not fit
    """

    limit: Count
    after: str = ''
    failed: bool = False


class PullsPage(Result, frozen=True):
    """The state, error and progress fields of each download."""

    pulls: list[NamedValues]


class RetryRequest(Message, frozen=True):
    """Retries the failed downloads of one image ID, or of all images."""

    of: str | None = None


class RetryResponse(Result, frozen=True):
    """The number of failed downloads that matched the request."""

    retried: Count


class EvictRequest(Message, frozen=True):
    """Evicts this node's replica of the image with the given ID."""

    of: str


class EvictResponse(Result, frozen=True):
    """The stored size of the evicted replica in bytes."""

    stored: Count


# -- transfers ----------------------------------------------------------------
class PauseRequest(Message, frozen=True):
    """Pauses the transfers of an image or with a site.

    :ivar name: the image ID or site name; '' means all sites
    :ivar names: the IDs by which block requests refer to the image
    """

    kind: Literal['site', 'image']
    name: str
    names: list[str] = []


class ResumeRequest(Message, frozen=True):
    """Ends one pause, or all pauses if ``kind`` is None."""

    kind: Literal['site', 'image'] | None = None
    name: str = ''


# -- sites --------------------------------------------------------------------
class LinksRequest(Message, frozen=True):
    """Requests the state of each peer.

    :ivar backlog: also count the metadata writes that each side lacks
    """

    backlog: bool = False


class Links(Result, frozen=True):
    """The state of each peer, sorted by site name."""

    peers: list[PeerStatus]


class SiteProbe(Result, frozen=True):
    """The liveness of a site after a probe.

    :ivar reached_by: a site that reaches it although this site cannot
    """

    state: str
    reached_by: str | None = None


class AuditOutcome(Result, frozen=True):
    """The record counts of an audit, or the error that ended it."""

    compared: int | None = None
    merged: int | None = None
    dropped: int | None = None
    unreadable: int | None = None
    error: str | None = None


class DrainState(Result, frozen=True):
    """Whether this site is being drained, and the progress if it is known."""

    draining: bool
    drain: DrainStatus | None


class LeaveResponse(Result, frozen=True):
    """The name of the site that retired this site."""

    released_by: str | None


class SiteViewRequest(Message, frozen=True):
    """Asks where the data of some images is, as seen from this site.

    :ivar images: image ID -> the ``updated_at`` that the caller has read, in
        microseconds since the Unix epoch
    """

    images: dict[str, int | None]


class SiteView(Result, frozen=True):
    """Where the data of an image is, as seen from this site.

    :ivar home: the image's current home site, or None if it has none
    :ivar availability: a value of ``Availability``; None if the image has no
        data yet, or the answer is not known
    """

    home: str | None
    availability: str | None


# -- routes -------------------------------------------------------------------
class LocalPool(enum.StrEnum):
    """The thread pools of the local server. Calls that wait for other sites or
    take long are kept apart, so that they cannot block status requests.
    """

    FETCH = 'fetch'
    CLAIM = 'claim'
    SPACE = 'space'
    MAINTENANCE = 'maintenance'
    SITES = 'sites'
    STATUS = 'status'


def to_wire(message: object) -> Any:
    """Convert a request or response to maps, lists and scalars."""
    if dataclasses.is_dataclass(message):
        return to_document(message)
    return msgspec.to_builtins(message, builtin_types=(bytes,))


@dataclasses.dataclass(frozen=True)
class LocalRoute(Generic[Request, Response]):
    """The declaration of one local call. Every request may have up to
    ``framing.REQUEST_MAXIMUM`` bytes.
    """

    path: str
    request: type[Request]
    response: type[Response]
    pool: LocalPool = LocalPool.STATUS

    def bind(self, handler: Callable[[Request], Response]) -> 'LocalEndpoint':
        """Pair the route with its handler, which gets the checked request."""
        return LocalEndpoint(self, handler)

    def call(self, agent: AgentCalls, request: Request) -> Response:
        """Send a request to the agent, and return its checked response.

        :raises AgentUnavailable: the agent does not respond
        :raises GeoError: the handler's error, or the response is malformed
        """
        document = agent.call(self.path, to_wire(request))
        try:
            return msgspec.convert(
                document, self.response, builtin_types=(bytes,)
            )
        except msgspec.ValidationError as error:
            raise errors.GeoError(
                f'cannot read the response of glance-geo-agent to {self.path} '
                f'({error}): restart the agent if it runs another release'
            ) from error


class LocalEndpoint(NamedTuple):
    """One row of a ``LocalServer``'s route table."""

    route: LocalRoute[Any, Any]
    handler: Callable[[Any], Any]


FETCH = LocalRoute('/fetch', FetchRequest, FetchResponse, LocalPool.FETCH)
STALL = LocalRoute('/stall', StallRequest, StallResponse)
WIDEN_PLACEMENT = LocalRoute(
    '/widen', PlacementRequest, Empty, LocalPool.CLAIM
)
CLAIM_HOME = LocalRoute('/claim', ImageQuery, Empty, LocalPool.CLAIM)
CATCH_UP = LocalRoute('/catch-up', CatchUpRequest, CatchUpResponse)
FREE_SPACE = LocalRoute('/room', SpaceRequest, FreedSpace, LocalPool.SPACE)

STATUS = LocalRoute('/status', Empty, AgentStatus)
LINKS = LocalRoute('/links', LinksRequest, Links)
UNAVAILABLE = LocalRoute('/unavailable', Empty, list[str])
"""Returns the IDs of the active images that have no reachable replica."""
SITE_VIEWS = LocalRoute('/site-views', SiteViewRequest, dict[str, SiteView])
"""Returns the views by image ID, without images that are not examined yet."""
COMMAND_PROGRESS = LocalRoute('/command-progress', Empty, dict[str, Step])
"""Returns the current step of each running maintenance call, by path."""

AUDIT = LocalRoute(
    '/audit', Empty, dict[str, AuditOutcome], LocalPool.MAINTENANCE
)
COLLECT = LocalRoute('/collect', Empty, NamedValues, LocalPool.MAINTENANCE)
COMPACT = LocalRoute('/compact', Empty, NamedValues, LocalPool.MAINTENANCE)
COLLECT_PINS = LocalRoute('/pins', Empty, Empty, LocalPool.MAINTENANCE)

REPLICA_PROGRESS = LocalRoute(
    '/replica-progress', ImageQuery, ReplicaProgress, LocalPool.SITES
)
LIVE_REPORTS = LocalRoute(
    '/live-reports', LiveReportsRequest, ReplicaProgress, LocalPool.SITES
)
PULLS = LocalRoute('/pulls', PullsRequest, PullsPage)
RETRY = LocalRoute('/retry', RetryRequest, RetryResponse)
EVICT = LocalRoute('/evict', EvictRequest, EvictResponse, LocalPool.SITES)
SEEDED = LocalRoute('/seeded', ImageQuery, Empty)

TRANSFERS = LocalRoute('/transfers', Empty, TransfersStatus)
PAUSE = LocalRoute('/pause', PauseRequest, TransfersStatus)
RESUME = LocalRoute('/resume', ResumeRequest, TransfersStatus)

REACHABLE = LocalRoute('/reachable', Empty, list[str], LocalPool.SITES)
"""Probes the nodes of all sites, and returns those that respond."""
SYNC = LocalRoute('/sync', Empty, Empty)
PROBE = LocalRoute('/reach', Empty, dict[str, SiteProbe], LocalPool.SITES)
DRAIN = LocalRoute('/drain', Empty, Empty)
DRAIN_STATE = LocalRoute('/drained', Empty, DrainState)
CANCEL_DRAIN = LocalRoute('/stay', Empty, Empty)
LEAVE = LocalRoute('/leave', Empty, LeaveResponse, LocalPool.SITES)

LOCAL_ROUTES: dict[str, LocalRoute[Any, Any]] = {
    route.path: route
    for route in list(globals().values())
    if isinstance(route, LocalRoute)
}
"""All routes that are declared above, by path."""
