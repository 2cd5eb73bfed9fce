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
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.records import fields
from glance_geo.core.records.digest_tree import DEPTH, DIGITS, SUM_BYTES
from glance_geo.core.transfer import blocks, swarm
from glance_geo.core.transfer.blocks import EncodingMode
from glance_geo.core.transfer.priority import Priority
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
MAX_KEYS = 4096
"""Maximum number of records that one request names."""
MAX_DELTA_BASES = 16
"""Maximum number of images that a block request offers as delta bases."""
MAX_RELAYS = 2
"""Maximum number of core sites through which a block passes."""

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

    :ivar pieces: the result of ``framing.frames``, or an encoded message that
        is subject to a bandwidth limit
    :ivar length: the size of the body in bytes, if it is known
    """

    pieces: Iterable[bytes]
    length: int | None = None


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

    keys: Annotated[list[str], Meta(max_length=MAX_KEYS)]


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
class LeaveRequest(Message, frozen=True):
    """Asks a peer to retire the caller's site.

    :ivar vector: the caller's version vector
    """

    vector: Unchecked


class ProbeRequest(Message, frozen=True):
    """An indirect probe: asks a peer which of some sites it can reach."""

    sites: Annotated[list[Name], Meta(max_length=MAX_PROBED_SITES)]


class ProbeResponse(Message, frozen=True):
    """Whether the peer reaches each site; omits sites of unknown state.

    :ivar relayed: the sites that it reaches only through one core site
    """

    reached: Annotated[dict[Name, bool], Meta(max_length=MAX_PROBED_SITES)]
    relayed: Annotated[list[Name], Meta(max_length=MAX_PROBED_SITES)] = []


# -- image data ---------------------------------------------------------------
class ProgressRequest(Message, frozen=True):
    """Requests the live progress of an image at the nodes of a site."""

    image: Name


class LiveReports(Message, frozen=True):
    """Replica reports with transfer statistics; see ``Replica``."""

    reports: list[Unchecked]


_Mask = Annotated[bytes, Meta(min_length=8, max_length=8)]
"""Selects chunks of a block: a little-endian integer of 64 bits."""
_BlockList = Annotated[list[Count], Meta(max_length=swarm.MAX_LISTED_BLOCKS)]
_NO_CHUNKS = bytes(8)


def pack_mask(mask: int) -> bytes:
    """Encode a mask of chunks for a message."""
    return mask.to_bytes(len(_NO_CHUNKS), 'little')


def unpack_mask(mask: bytes) -> int:
    """Decode the result of ``pack_mask``."""
    return int.from_bytes(mask, 'little')


class BlockRequest(Message, frozen=True):
    """Requests chunks of one block; see ``core.transfer.blocks``.

    :ivar mask: without any chunk, the response only describes the swarm
    :ivar purpose: a ``Priority``
    :ivar max_bytes: the response contains only the chunks that fit, but at
        least one, or that many bytes of the encoded block
    :ivar encoding: ``auto`` accepts the encoded block if it is ready and
        smaller, and ``smallest`` also waits for the encoder
    :ivar bases: (image, manifest) of the caller's images that the encoded
        block may refer to
    :ivar offset: if positive, requests only the encoded block from this byte
        on, for the one base in ``bases`` or for none
    :ivar is_direct: send the chunks even if another node has been sent them
    :ivar verify: the caller has received a corrupt chunk, so the server must
        check its copy
    :ivar relays: if positive, a core site fetches the chunks that it lacks,
        through fewer than this many further core sites
    """

    image: ImageId
    manifest: Hash
    number: Count
    mask: _Mask = _NO_CHUNKS
    purpose: int = Priority.READ.value
    max_bytes: Annotated[int, Meta(ge=0, le=blocks.MAX_RESPONSE_BYTES)] = (
        blocks.MAX_RESPONSE_BYTES
    )
    encoding: EncodingMode = EncodingMode.STORED
    bases: Annotated[
        list[tuple[ImageId, Hash]], Meta(max_length=MAX_DELTA_BASES)
    ] = []
    offset: Count = 0
    is_direct: bool = True
    verify: bool = False
    relays: Annotated[int, Meta(ge=0, le=MAX_RELAYS)] = 0

    @property
    def priority(self) -> Priority:
        """The priority; ``READ`` for a value from a later release."""
        return Priority.from_wire(self.purpose)


class BlockResponse(Message, frozen=True):
    """Some of the requested chunks, unverified, and the state of the swarm.

    :ivar chunks: the stored form of chunks, by their position in the block
    :ivar encoded: the encoded block, or its part that starts at ``offset``
    :ivar encoded_size: the size of the whole encoded block
    :ivar base: the position of the encoded block's base in the request
    :ivar lacking: the requested chunks that the server does not have
    :ivar is_pending: the encoder or a relay is working, so ask again
    :ivar announced: if the server is still downloading the image, the blocks
        that it has received, from the requested one on
    :ivar referred: the blocks that it has sent to other nodes, likewise, each
        with that node's position in ``members``, if it is listed there
    :ivar members: the other nodes that download the image from the server
    """

    chunks: Annotated[
        dict[Count, StoredChunk], Meta(max_length=blocks.CHUNKS)
    ] = {}
    encoded: bytes = b''
    encoded_size: Count = 0
    base: Count | None = None
    lacking: _Mask = _NO_CHUNKS
    is_pending: bool = False
    announced: _BlockList | None = None
    referred: Annotated[
        dict[Count, Count | None], Meta(max_length=swarm.MAX_LISTED_BLOCKS)
    ] = {}
    members: Annotated[list[Name], Meta(max_length=swarm.MAX_MEMBERS)] = []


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
    """Requests leases on a node's replicas of some images.

    :ivar replicas: the image and the manifest of each replica
    :ivar shard: if set, the leases cover only the shards of the node's site
    :ivar target: if set, a core site forwards the request to this node or site
    :ivar senders: the sites from which core sites have forwarded the request
    """

    replicas: Annotated[
        list[tuple[ImageId, Hash]], Meta(max_length=MAX_LEASES)
    ]
    shard: ShardLayout | None = None
    target: Name | None = None
    senders: Annotated[list[Name], Meta(max_length=MAX_RELAYS)] = []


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
LEAVE = PeerRoute('/v1/leave', LeaveRequest, Empty, _LARGE)
PROBE = PeerRoute('/v1/reach', ProbeRequest, ProbeResponse, 64 * KIB)
PROGRESS = PeerRoute('/v1/progress', ProgressRequest, LiveReports, KIB)
LEASES = PeerRoute('/v1/leases', LeaseRequest, LeaseResponse, 80 * KIB)
BLOCK = PeerRoute(
    '/v1/block', BlockRequest, FrameStream, 4 * KIB, PeerPool.DATA
)

PEER_ROUTES: dict[str, PeerRoute[Any, Any]] = {
    route.path: route
    for route in list(globals().values())
    if isinstance(route, PeerRoute)
}
"""All routes that are declared above, by path."""
