# SPDX-License-Identifier: Apache-2.0
"""The exceptions of glance_geo.

Each exception is named for the condition that it reports. The outer layers
(the database API, the store driver and the agent's request handlers) translate
them into the errors that their callers expect.
"""

from typing import Self


class GeoError(Exception):
    """Base class of all exceptions that glance_geo raises deliberately.

    The message is for operators and is never shown to API users (see
    ``core.user_messages``).

    :ivar plain: a version of the message that any user may see, without paths,
        addresses, keys or library messages; if None, users get a generic
        message for the exception type
    """

    def __init__(self, text: str = '', plain: str | None = None):
        super().__init__(text)
        self.plain = plain

    @property
    def brief(self) -> str:
        """A short form of the message, which is the same for errors with the
        same cause.
        """
        return self.plain or str(self)

    @classmethod
    def public(cls, text: str) -> Self:
        """Create an error whose message is safe to show to any API user."""
        return cls(text, text)


def class_by_name(
    name: str, base: type[GeoError] = GeoError
) -> type[GeoError] | None:
    """Return the exception class with the given name among ``base`` and its
    subclasses, or None if there is none.
    """
    if base.__name__ == name:
        return base
    matches = (
        class_by_name(name, subclass) for subclass in base.__subclasses__()
    )
    return next(filter(None, matches), None)


class ConfigurationInvalid(GeoError):
    """A configuration option or argument is missing or invalid. The message
    names it and says what to do.
    """


class StaleToken(GeoError):
    """A record has changed since it was read. The caller should read it again
    and retry.
    """


class BackendUnavailable(GeoError):
    """The metadata backend (the database) does not respond."""


class SiteStale(BackendUnavailable):
    """The site's metadata is out of date, for example after a restore. The
    site rejects writes until it has caught up with other sites.
    """


class IdTaken(GeoError):
    """An image or task ID has been used before and cannot be reused."""


class BackendRefused(GeoError):
    """The metadata backend rejected a request, because of missing permissions
    or a bug.
    """


class DiskFull(GeoError):
    """An operation was stopped because it would use the disk space that the
    site needs to keep running.
    """


class MigrationIncomplete(GeoError):
    """The source and the target of a migration differ. The message lists the
    differences.
    """


class RecordCorrupt(GeoError):
    """A stored metadata record cannot be decoded. Other records are not
    affected.
    """


class RecordTooNew(GeoError):
    """A metadata record uses a newer format version than this release can
    read.
    """


UNREADABLE_RECORD = RecordCorrupt, RecordTooNew
"""The errors that concern one record, and leave the others readable."""


class RecordTooLarge(GeoError):
    """A write would make a metadata record exceed the size limit."""


class MetadataQuotaExceeded(RecordTooLarge):
    """A write would make a project exceed its metadata quota."""


class RecordInvalid(GeoError):
    """A metadata record can be decoded but fails validation, so no correctly
    working site could have written it.
    """


class RecordUnauthorized(RecordInvalid):
    """A record from a peer is unsigned or forged, or its signer exceeded its
    authority.
    """


class WriteForbidden(GeoError):
    """This edge site may not make a change. The message gives the reason."""


class WideningForbidden(WriteForbidden):
    """A change would allow more sites to store an image, which needs the
    image's home site.
    """


class BackupInvalid(GeoError):
    """A directory does not contain a complete backup, or the backup's files
    are corrupt.
    """


class QuarantineEntryNotFound(GeoError):
    """The quarantine has no entry with the given ID."""


class ChunkMissing(GeoError):
    """A chunk of image data is not in the store."""


class DeltaUnusable(GeoError):
    """This node cannot decode a delta, because its base is no longer in the
    local store, or because the local zlib differs from the sender's.
    """


class ChunkCorrupt(GeoError):
    """The content of a chunk does not match the hash that names it."""


class ManifestInvalid(GeoError):
    """A manifest (the list of an image's chunks) is malformed or
    inconsistent.
    """


class CIDInvalid(GeoError):
    """An IPFS content identifier (CID) or block is malformed, or of an
    unsupported type.
    """


class LocationInvalid(GeoError):
    """An image location URI is malformed or has an invalid signature."""


class StoreFull(GeoError):
    """The chunk store has no free space left."""


class InsufficientSpace(StoreFull):
    """A download was not started because the image does not fit on this node.
    The message contains the sizes.
    """


class StoreUnusable(GeoError):
    """The chunk store's directory cannot be used. The message gives the
    reason.
    """


class IndexDamaged(StoreUnusable):
    """The chunk store's index is corrupt, and must be rebuilt."""


class Unreachable(GeoError):
    """A node did not respond."""


class PeerBusy(Unreachable):
    """A node is overloaded. The caller can retry later or send a smaller
    request.
    """


class AgentUnavailable(Unreachable):
    """The agent on this node is not running or does not respond."""


class TransferPaused(Unreachable):
    """An operator has paused the transfer. It continues when the operator
    resumes it.
    """


class PeerRefused(GeoError):
    """Another node received a request and rejected it."""


class PeerMisbehaved(GeoError):
    """Another node's message violates the protocol, and was discarded
    entirely.
    """


class IPFSFailed(GeoError):
    """An IPFS node reported an error. The message is the one that IPFS
    returned.
    """


class VectorNotCached(PeerRefused):
    """A peer no longer has the version vector that a request refers to.

    To save bandwidth, a request can refer to a vector that the peer has cached
    from an earlier exchange, instead of containing the whole vector.
    """


class SiteRetired(PeerRefused):
    """The site was permanently removed from the cluster, and must be
    bootstrapped again to rejoin.
    """


class PlacementForbidden(GeoError):
    """An image's placement policy does not allow its data at this site."""


class ReplicaRequired(GeoError):
    """A replica of an image cannot be evicted because it is still required.
    The message gives the reason.
    """


class ImageDataUnavailable(GeoError):
    """No reachable node has the image data that a read needs.

    :ivar is_paused: an operator has paused the transfer with a source, and no
        other reachable node with a replica has failed
    """

    def __init__(
        self, text: str = '', plain: str | None = None, is_paused: bool = False
    ):
        super().__init__(text, plain)
        self.is_paused = is_paused


class HomeUnreachable(GeoError):
    """A write needs the agreement of the image's home site, which cannot be
    reached.
    """
