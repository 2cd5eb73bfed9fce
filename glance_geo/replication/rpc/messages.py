# SPDX-License-Identifier: Apache-2.0
"""The requests and responses of the peer protocol, and its route table.

A message is a MessagePack map. Its class declares the type, length and range
of each field, and the receiver checks them once, in ``decode``. Fields with
their default value are not sent, and unknown fields are ignored, so that a
later release can add fields.

To add an RPC, declare its two messages and a ``PeerRoute`` here, and bind a
handler to the route. Clients use ``PeerClient.call``.
"""

import dataclasses
import enum
import itertools
from collections.abc import Callable, Iterable
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    TypeVar,
)

import msgspec
from msgspec import UNSET, Meta, UnsetType

from glance_geo.core import errors
from glance_geo.core.images import qcow2
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.images.qcow2 import Layout
from glance_geo.core.records import fields
from glance_geo.core.records.digest_tree import DEPTH, DIGITS, SUM_BYTES
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import MAX_REQUEST_CHUNKS
from glance_geo.core.user_messages import shorten
from glance_geo.replication.rpc import framing

if TYPE_CHECKING:  # glance-api and commands need no X.509 library
    from glance_geo.replication.pki.certificates import Certificate

Request = TypeVar('Request')
Response = TypeVar('Response')
Decoded = TypeVar('Decoded')

KIB = 1024
MAX_RANGES = 64
MAX_PROBED_SITES = 64
MAX_DELTA_BASES = 4
"""Maximum number of images that a chunk request offers as delta bases."""
MAX_COMPARED_IMAGES = 16

Name = Annotated[str, Meta(pattern=rf'\A{fields.NAME.pattern}\Z')]
"""The name of a site or node: up to 255 characters, none a control code."""
ImageId = Annotated[str, Meta(min_length=1, max_length=64)]
Hash = Annotated[bytes, Meta(min_length=NAME_BYTES, max_length=NAME_BYTES)]
"""The name of a chunk or manifest."""
Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Position = Annotated[bytes, Meta(max_length=KIB)]
"""A sort key in an index of the metadata backend."""
VectorDigest = Annotated[bytes, Meta(min_length=16, max_length=16)]
IndexName = Annotated[str, Meta(pattern=r'\A[\x00-\x7f]{1,64}\Z')]
RangeName = Annotated[str, Meta(pattern=rf'\A[{DIGITS}]{{0,{DEPTH - 1}}}\Z')]
_SUMS_BYTES = SUM_BYTES * len(DIGITS)
RangeSums = Annotated[
    bytes, Meta(min_length=_SUMS_BYTES, max_length=_SUMS_BYTES)
]
Unchecked = Any
"""A version vector or other part of the record model. The receiver must pass
the value to its validator in ``core.records``.
"""


class Message(msgspec.Struct, frozen=True, omit_defaults=True):
    """The base class of all requests and responses."""


class Empty(Message, frozen=True):
    """A request without arguments, or a response that only reports success."""


class FrameStream(NamedTuple):
    """A response that the server produces while sending it.

    :ivar pieces: the result of ``framing.frames``
    """

    pieces: Iterable[bytes]


def encode(message: object) -> bytes:
    """Encode a message as MessagePack."""
    return msgspec.msgpack.encode(message)


def convert(document: object, kind: type[Decoded], label: str) -> Decoded:
    """Check the result of ``framing.unpack`` against a message class.

    :param label: names the message in the error, such as ``the request``
    :raises PeerMisbehaved: a field is missing, has the wrong type or is out of
        range; the error names the field
    """
    try:
        return msgspec.convert(document, kind, builtin_types=(bytes,))
    except (msgspec.ValidationError, RecursionError) as error:
        # The text can quote the sender's data.
        raise errors.PeerMisbehaved(
            f'{label} is malformed: {shorten(str(error))}'
        ) from error


def decode(data: bytes, kind: type[Decoded], label: str) -> Decoded:
    """Decode and check an untrusted message of up to 16 MiB.

    This does not use msgspec's own decoder, which cannot limit the memory of
    the lists and maps in an ``Unchecked`` field.

    :raises PeerMisbehaved: see ``framing.unpack`` and ``convert``
    """
    return convert(framing.unpack(data, framing.RECORD_MAXIMUM), kind, label)


# -- metadata -----------------------------------------------------------------
class Notification(Message, frozen=True):
    """Tells a peer that the sender has new records to pull.

    :ivar news: version vector of the new writes; None if they are unspecified
    """

    news: Unchecked = None


class RecordsRequest(Message, frozen=True):
    """Requests one page of the records that the caller lacks.

    The caller's version vector is given either as ``vector``, or as ``base``
    and ``changed``.

    :ivar base: identifies a vector that the server sent earlier
    :ivar changed: the entries in which the caller's vector differs from it
    :ivar bootstrap: see ``PeerClient.records``
    :ivar address: the caller's advertised address, as ``host:port``
    :ivar marked: the position at which to continue the list of deletion
        markers, or None for no markers; if unset, the server decides
    :ivar attested: also send the sites' signed statements of their last write
    """

    vector: Unchecked = None
    base: VectorDigest | None = None
    changed: Unchecked = None
    bootstrap: bool | Literal['fetch'] = False
    address: str | None = None
    marked: Position | UnsetType | None = UNSET
    attested: bool = False


class StatesRequest(Message, frozen=True):
    """Requests records by key."""

    keys: Annotated[list[str], Meta(max_length=MAX_REQUEST_CHUNKS)]


class DigestRequest(Message, frozen=True):
    """Requests a summary of the peer's records.

    Without ``index``, the response has the peer's incarnation, version vector
    and index names. With ``index``, it has the number of records in one batch
    of that index.

    :ivar latest: send only the current incarnation's entry of the vector, and
        a signed statement of that entry
    :ivar after: exclusive start of the batch
    :ivar bootstrap: the caller is reinitializing its metadata from the peer
    """

    latest: bool = False
    index: IndexName | UnsetType = UNSET
    after: Position = b''
    bootstrap: bool = False


class DigestResponse(Message, frozen=True):
    """The fields that a ``DigestRequest`` selected.

    :ivar through: the position at which the batch ends; None at the end of the
        index
    """

    incarnation: str = ''
    vector: Unchecked = None
    attested: bytes | None = None
    indexes: Annotated[list[IndexName], Meta(max_length=256)] = []
    count: Count = 0
    through: Position | None = None


class RangesRequest(Message, frozen=True):
    """Asks which nodes of the peer's Merkle tree differ from the caller's.

    :ivar ranges: prefix of the key hashes -> the concatenated checksums of
        that node's children
    """

    ranges: Annotated[
        dict[RangeName, RangeSums], Meta(min_length=1, max_length=MAX_RANGES)
    ]


class RangesResponse(Message, frozen=True):
    """The children that differ; see ``anti_entropy.answer_ranges``.

    :ivar ranges: None while the peer is still scanning its records
    """

    ranges: Unchecked


class RoundMessage(Message, frozen=True):
    """One site's state of the current stability round.

    :ivar round: the result of ``stability_rounds.to_document``, or None if
        there is no round
    :ivar base: in a request, identifies the vector against which both sides
        encode the round
    """

    round: Unchecked = None
    base: VectorDigest | None = None


class ImageRequest(Message, frozen=True):
    """A request whose only argument is an image."""

    image: ImageId


class PlacementRequest(Message, frozen=True):
    """Asks an image's home site to change the image's placement.

    :ivar changes: the new values by field name, which the home validates
    """

    image: ImageId
    changes: dict[str, Any]


# -- membership and liveness --------------------------------------------------
class JoinResponse(Message, frozen=True):
    """The credentials of an invited site, which only its token decrypts."""

    sealed: bytes


class LeaveRequest(Message, frozen=True):
    """Asks a peer to retire the caller's site.

    :ivar vector: the caller's version vector
    """

    vector: Unchecked


class ProbeRequest(Message, frozen=True):
    """An indirect probe: asks a peer which of some sites it can reach."""

    sites: Annotated[list[Name], Meta(max_length=MAX_PROBED_SITES)]


class ProbeResponse(Message, frozen=True):
    """Whether the peer reaches each site; omits sites of unknown state."""

    reached: Annotated[dict[Name, bool], Meta(max_length=MAX_PROBED_SITES)]


# -- image data ---------------------------------------------------------------
class ImageDataRequest(Message, frozen=True, kw_only=True):
    """The fields that all requests for chunks share.

    :ivar purpose: a ``Priority``
    :ivar level: the zstd compression level for the response
    """

    image: ImageId
    manifest: Hash
    purpose: int = Priority.READ.value
    level: int = framing.LEVEL

    @property
    def priority(self) -> Priority:
        """The priority; ``READ`` for a value from a later release."""
        return Priority.from_wire(self.purpose)


class ProgressRequest(Message, frozen=True):
    """Requests the live progress of an image at the nodes of a site."""

    image: Name


class LiveReports(Message, frozen=True):
    """Replica reports with transfer statistics; see ``Replica``."""

    reports: list[Unchecked]


class ChunksRequest(ImageDataRequest, frozen=True, kw_only=True):
    """Requests chunks by name."""

    names: Annotated[list[Hash], Meta(max_length=MAX_REQUEST_CHUNKS)]


class PartsRequest(ImageDataRequest, frozen=True, kw_only=True):
    """Requests chunks by their position in the manifest, or by byte range.

    :ivar places: chunk bitmaps of the positions; required without ``start``
    :ivar start: offset of the first byte that the caller reads. The response
        contains the necessary part of the manifest and the first chunks, and
        ends with a ``SwarmSize``.
    :ivar stop: offset at which the read ends
    :ivar most: maximum number of chunks to send
    :ivar seen: the caller's position in the server's seeding log. If it is
        given, the response ends with a ``SeedingLogPage``.
    :ivar without: nodes from which the caller cannot download. If it is given,
        chunks that were sent to any other node are not sent again.
    :ivar bases: (image, manifest) of the images that the caller stores, and
        against which the server may encode deltas
    :ivar stored: send the chunks at ``places`` as they are stored; ``bases``
        is then ignored
    :ivar inflate: deltas may contain inflated qcow2 clusters
    :ivar may_defer: while the server is indexing ``bases``, it responds
        without any frames, and the caller repeats the request
    """

    places: dict[int, int] | None = None
    start: Count | None = None
    stop: Count = 0
    most: Count = 0
    seen: Count | None = None
    without: (
        Annotated[list[str], Meta(max_length=MAX_REQUEST_CHUNKS)] | None
    ) = None
    bases: (
        Annotated[list[tuple[ImageId, Hash]], Meta(max_length=MAX_DELTA_BASES)]
        | None
    ) = None
    stored: bool = False
    inflate: bool = False
    may_defer: bool = False


class CompareRequest(ImageDataRequest, frozen=True, kw_only=True):
    """See ``core.transfer.requests.ComparisonRequest``."""

    candidates: Annotated[
        list[tuple[ImageId, Hash]], Meta(max_length=MAX_COMPARED_IMAGES)
    ]


class CompareResponse(Message, frozen=True):
    """See ``core.transfer.requests.Comparison``.

    :ivar gaps: the number of bytes before each run of compressed clusters,
        counted from the end of the previous run
    :ivar lengths: the length of each run
    """

    similar: (
        Annotated[list[Count], Meta(max_length=MAX_COMPARED_IMAGES)] | None
    )
    cluster_bits: Annotated[
        int, Meta(ge=qcow2.MIN_CLUSTER_BITS, le=qcow2.MAX_CLUSTER_BITS)
    ] = qcow2.MIN_CLUSTER_BITS
    gaps: Annotated[
        list[Annotated[int, Meta(ge=0, le=2**46)]],
        Meta(max_length=qcow2.MAX_RUNS),
    ] = []
    lengths: Annotated[
        list[Annotated[int, Meta(gt=0, le=qcow2.MAX_RUN_BYTES)]],
        Meta(max_length=qcow2.MAX_RUNS),
    ] = []

    @classmethod
    def create(
        cls, similar: list[int] | None, layout: Layout
    ) -> 'CompareResponse':
        """Return a response that contains a layout."""
        if not layout:
            return cls(similar)
        pairs = itertools.pairwise([qcow2.Span(0, 0), *layout])
        return cls(
            similar,
            layout.cluster_bits,
            [run.offset - previous.end for previous, run in pairs],
            [run.length for run in layout],
        )

    def layout(self) -> Layout:
        """Return the layout, whose runs may exceed the size of the image."""
        runs, end = [], 0
        for gap, length in zip(self.gaps, self.lengths, strict=False):
            end += gap + length
            runs.append((end - length, end))
        return Layout(self.cluster_bits, runs)


class SwarmSize(Message, frozen=True):
    """The number of other nodes that download an image from the server."""

    others: int


class SeedingLogPage(Message, frozen=True):
    """Lists the chunks that the server sent to other downloading nodes.

    The caller can fetch these chunks from those nodes instead.

    :ivar seen: the position in the seeding log after these entries
    :ivar given: (node, part, bit mask) for each group of chunks. Entries cost
        more to process than to send, so the limit is twice the number that one
        request can produce.
    :ivar work_us: microseconds that the server needed to encode the response,
        including waits for a CPU
    """

    seen: int
    given: Annotated[
        list[tuple[Name, int, int]], Meta(max_length=2 * MAX_REQUEST_CHUNKS)
    ]
    work_us: Count = 0

    def __post_init__(self) -> None:
        for _, part, mask in self.given:
            bitmaps.validate_positions({part: mask}, bitmaps.PART_SIZE)


# -- leases -------------------------------------------------------------------
MAX_LEASES = 128
"""Maximum number of replicas in one lease request."""

LeaseResult = bool | str
"""True if the lease was granted, False if the node is still verifying its
replica and the caller should ask again, or the reason for a refusal.
"""


class ShardLayout(Message, frozen=True, array_like=True):
    """The division of an image's chunks among sites.

    :ivar replicas: number of sites that store each chunk
    """

    sites: Annotated[tuple[Name, ...], Meta(max_length=256)]
    replicas: int

    def __post_init__(self) -> None:
        if not 0 < self.replicas <= len(self.sites):
            raise ValueError('the number of replicas is out of range')


class LeaseRequest(Message, frozen=True):
    """Asks a node to keep its replicas of some images.

    :ivar replicas: the image and the manifest of each replica
    :ivar shard: if set, the node keeps only its site's shard of each replica
    """

    replicas: Annotated[
        list[tuple[ImageId, Hash]], Meta(max_length=MAX_LEASES)
    ]
    shard: ShardLayout | None = None


class LeaseResponse(Message, frozen=True):
    """The result for each replica of a ``LeaseRequest``, in the same order."""

    results: Annotated[list[LeaseResult], Meta(max_length=MAX_LEASES)]


# -- routes -------------------------------------------------------------------
class Access(enum.Enum):
    """The callers that may use a route. All need a valid certificate."""

    MEMBER = enum.auto()
    """Trusted member sites."""
    BOOTSTRAP = enum.auto()
    """Also a readmitted site that reinitializes its metadata, and declares
    that in the request's ``bootstrap`` field."""
    ANY_SITE = enum.auto()
    """Also retired sites, and sites that are not trusted yet."""
    INVITED = enum.auto()
    """Also the holder of an invitation token."""


class PeerPool(enum.StrEnum):
    """The thread pools of the server for peers. Clients also keep separate
    connections for each, so that image data never delays metadata.
    """

    METADATA = 'metadata'
    DATA = 'data'


@dataclasses.dataclass(frozen=True)
class PeerRoute(Generic[Request, Response]):
    """The declaration of one RPC between agents.

    :ivar response: a message class, ``FrameStream``, ``bytes`` for one encoded
        record, or ``NoneType`` for an empty body
    :ivar max_bytes: maximum size of the encoded request
    """

    path: str
    request: type[Request]
    response: type[Response]
    max_bytes: int
    pool: PeerPool = PeerPool.METADATA
    access: Access = Access.MEMBER

    def bind(
        self, handler: Callable[['Certificate', Request], Response]
    ) -> 'PeerEndpoint':
        """Pair the route with its handler, which receives the caller's
        certificate and the checked request.
        """
        return PeerEndpoint(self, handler)


class PeerEndpoint(NamedTuple):
    """One row of a ``PeerServer``'s route table."""

    route: PeerRoute[Any, Any]
    handler: Callable[['Certificate', Any], Any]


_LARGE = framing.REQUEST_MAXIMUM

NOTIFY = PeerRoute('/v1/hint', Notification, type(None), KIB)
RECORDS = PeerRoute(
    '/v1/records', RecordsRequest, FrameStream, _LARGE, access=Access.BOOTSTRAP
)
STATES = PeerRoute('/v1/states', StatesRequest, FrameStream, _LARGE)
DIGEST = PeerRoute(
    '/v1/digest',
    DigestRequest,
    DigestResponse,
    4 * KIB,
    access=Access.BOOTSTRAP,
)
RANGES = PeerRoute('/v1/ranges', RangesRequest, RangesResponse, 16 * KIB)
ROUND = PeerRoute('/v1/round', RoundMessage, RoundMessage, _LARGE)
WIDEN_PLACEMENT = PeerRoute(
    '/v1/placement', PlacementRequest, bytes, 128 * KIB
)
CLAIM_HOME = PeerRoute('/v1/home', ImageRequest, bytes, 4 * KIB)
SITE_RECORD = PeerRoute(
    '/v1/standing', Empty, bytes, KIB, access=Access.ANY_SITE
)
JOIN = PeerRoute('/v1/join', Empty, JoinResponse, KIB, access=Access.INVITED)
LEAVE = PeerRoute('/v1/leave', LeaveRequest, Empty, _LARGE)
PROBE = PeerRoute('/v1/reach', ProbeRequest, ProbeResponse, 64 * KIB)
PROGRESS = PeerRoute('/v1/progress', ProgressRequest, LiveReports, KIB)
LEASES = PeerRoute('/v1/leases', LeaseRequest, LeaseResponse, 80 * KIB)
CHUNKS = PeerRoute(
    '/v1/chunks', ChunksRequest, FrameStream, 256 * KIB, PeerPool.DATA
)
PARTS = PeerRoute(
    '/v1/parts', PartsRequest, FrameStream, 256 * KIB, PeerPool.DATA
)
COMPARE = PeerRoute(
    '/v1/compare', CompareRequest, FrameStream, 4 * KIB, PeerPool.DATA
)

PEER_ROUTES: dict[str, PeerRoute[Any, Any]] = {
    route.path: route
    for route in list(globals().values())
    if isinstance(route, PeerRoute)
}
"""All routes that are declared above, by path."""
