# SPDX-License-Identifier: Apache-2.0
"""The nodes from which an image can be downloaded, and the error if none of
them delivers it.
"""

import enum
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from glance_geo.core import errors
from glance_geo.core.transfer.schedule import SourceRank
from glance_geo.replication.rpc.peer_client import PeerClient

_FAILURES = {
    errors.TransferPaused: 'was skipped because an operator paused the '
    'transfer',
    errors.Unreachable: 'is unreachable',
    errors.PeerRefused: 'rejected the request',
    errors.PeerMisbehaved: 'sent an invalid response',
    errors.ChunkCorrupt: 'sent an invalid response',
}
"""A short description of each source error, for messages to API users."""
FAILURES = tuple(_FAILURES)
# The maximum number of sources that the message for API users names.
_MAX_NAMED_SOURCES = 5


class Relay(enum.Enum):
    """Whether placement lets a core site pass an image's data on."""

    ALLOWED = enum.auto()
    FORBIDDEN = enum.auto()


class Candidate(NamedTuple):
    """A node from which an image may be downloaded.

    :ivar rank: None if the node is down, or is not known to have the image
    :ivar relay: set for a core site if this node cannot reach a replica
    """

    node: str
    peer: PeerClient
    rank: SourceRank | None
    relay: Relay | None = None


class ImageSources(Protocol):
    """Tells whether an image may be downloaded, and from which sources.

    Each method takes an image ID and a manifest hash, may read from the
    metadata backend, and raises ``ImageDataUnavailable`` if the image's record
    does not list the manifest.
    """

    def permit(self, image: str, manifest: bytes) -> str:
        """Return the project under which the image's chunks are stored.

        :raises PlacementForbidden: the image is not allowed at this site
        """

    def tenant(self, image: str, manifest: bytes) -> str:
        """Return the project that owns the image, or '' if it is public."""

    def allows(self, image: str, manifest: bytes, site: str) -> bool:
        """Return True if the placement policy lets a site store the image."""

    def outage_start(self, image: str, manifest: bytes, since: float) -> float:
        """Return the latest monotonic time at which a node that has the image
        stopped responding, or ``-math.inf`` if none did.

        :param since: ignore outages that had ended by this monotonic time
        """

    def candidates(self, image: str, manifest: bytes) -> Sequence[Candidate]:
        """Return the possible sources of the image, best first."""


def unavailable_error(
    image: str,
    count: int,
    candidates: Sequence[Candidate],
    attempts: Mapping[str, Exception | None],
) -> errors.ImageDataUnavailable:
    """Build the error for chunks of an image that no source could deliver.

    The error has a detailed message for the log and a brief one for API users.

    :param count: number of missing chunks
    :param attempts: by node, the error of each source that was tried; None if
        the source did not have the chunks
    """
    brief: list[str] = []
    causes, failures, forbidden = [], [], []
    for candidate in candidates:
        label, cause = candidate.peer.label, attempts.get(candidate.node)
        if candidate.relay is Relay.FORBIDDEN:
            text = (
                f"the image's placement does not allow the core {label} to "
                'relay the data'
            )
            causes.append(text)
            forbidden.append(text)
        elif cause is None and candidate.node in attempts:
            causes.append(f'{label} does not have the chunks')
            brief.append(f'{label} does not have the image data')
        if cause is None:
            continue
        # A source without a rank is not known to have the image, or is down,
        # which raises an alert of its own.
        if candidate.rank or candidate.relay is Relay.ALLOWED:
            failures.append(cause)
        detail = str(cause)
        causes.append(detail if label in detail else f'{label}: {detail}')
        summary = next(
            (
                description
                for kind, description in _FAILURES.items()
                if isinstance(cause, kind)
            ),
            'failed',
        )
        if (
            candidate.relay is Relay.ALLOWED
            and type(cause) is errors.PeerRefused
        ):
            summary = 'cannot relay the data'
        brief.append(f'{label} {summary}')
    if len(brief) > _MAX_NAMED_SOURCES:
        brief[_MAX_NAMED_SOURCES:] = [
            f'and {len(brief) - _MAX_NAMED_SOURCES} more'
        ]
    no_sources = 'no other site is configured'
    return errors.ImageDataUnavailable(
        f'image {image}: {count} chunks are not at this site and could not be '
        f'fetched: {"; ".join(causes) or no_sources}',
        '; '.join(brief + forbidden) or no_sources,
        # One site's pause must not hide the failure of another replica.
        is_paused=bool(failures)
        and all(
            isinstance(cause, errors.TransferPaused) for cause in failures
        ),
    )
