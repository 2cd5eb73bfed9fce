# SPDX-License-Identifier: Apache-2.0
"""Errors, named as facts.

Callers at the edges (the data API, the store driver, the agent's handlers)
translate them into what their own callers expect.
"""

from typing import Self


class GeoError(Exception):
    """Base of everything that glance_geo raises on purpose.

    Its text is for operators: no user sees it (``core.user_messages``).

    :ivar plain: the same in words that everybody may read: no path, address,
        key, or text of a library; None: nothing but the kind of error is told
    """

    def __init__(self, text: str = '', plain: str | None = None):
        super().__init__(text)
        self.plain = plain

    @property
    def brief(self) -> str:
        """The text in few words, which are the same for what comes to the
        same."""
        return self.plain or str(self)

    @classmethod
    def to_all(cls, text: str) -> Self:
        """Return an error whose text everybody may read."""
        return cls(text, text)


def named(name: str, kind: type[GeoError] = GeoError) -> type[GeoError] | None:
    """Return the kind of error that has a name; None: there is none here."""
    if kind.__name__ == name:
        return kind
    found = (named(name, each) for each in kind.__subclasses__())
    return next(filter(None, found), None)


class ConfigurationInvalid(GeoError):
    """An option is missing or wrong; the text says which and what to do."""


class StaleToken(GeoError):
    """The record changed since it was read; read again and retry."""


class BackendUnavailable(GeoError):
    """The metadata engine does not answer."""


class SiteStale(BackendUnavailable):
    """The site's data is an older copy: it syncs in before it writes."""


class IdTaken(GeoError):
    """An image or a task had this id once; it is not given again."""


class BackendRefused(GeoError):
    """The metadata engine answered that it will not: rights, or a bug."""


class DiskFull(GeoError):
    """A disk has so little left that a site needs it."""


class MigrationIncomplete(GeoError):
    """Both sides of a migration are not equal; the text says where."""


class RecordCorrupt(GeoError):
    """A stored record can't be decoded; only that record is affected."""


class RecordTooNew(GeoError):
    """A record of a version that this release does not read."""


class RecordTooLarge(GeoError):
    """A write would make a record larger than may be stored."""


class MetadataQuotaExceeded(RecordTooLarge):
    """A project would have more metadata than it may."""


class RecordInvalid(GeoError):
    """A record that parses, and can't be meant: no site writes such."""


class BackupInvalid(GeoError):
    """A folder holds no whole backup, or its files are not as they were."""


class BundleInvalid(GeoError):
    """A folder holds no whole bundle that this site may take, or its files are
    not as they were made."""


class QuarantineEntryNotFound(GeoError):
    """Nothing is kept for review under that id."""


class ChunkMissing(GeoError):
    """A chunk is not in this store."""


class DeltaBaseMissing(GeoError):
    """A chunk by which others are told is not here, or not any more."""


class ChunkCorrupt(GeoError):
    """The bytes under a chunk's name do not hash to that name."""


class ManifestInvalid(GeoError):
    """A manifest does not parse, or claims what it does not hold."""


class CIDInvalid(GeoError):
    """Not a CID of a block that this package writes, or not such a block."""


class LocationInvalid(GeoError):
    """A location does not parse or its signature is wrong."""


class StoreFull(GeoError):
    """The disk under the chunk store has no room left."""


class InsufficientSpace(StoreFull):
    """An image has no room here, and nothing was fetched; the text has the
    figures."""


class StoreUnusable(GeoError):
    """The chunk store's folder can't be used; the text says why."""


class Unreachable(GeoError):
    """A node did not answer."""


class PeerBusy(Unreachable):
    """A node has too much to do; it may be asked later, or for less."""


class AgentUnavailable(Unreachable):
    """No agent answers at this node."""


class TransferPaused(Unreachable):
    """The operator has stopped a transfer; it goes on when he lets it."""


class PeerRefused(GeoError):
    """A node answered that it will not give this."""


class PeerMisbehaved(GeoError):
    """A node's answer breaks the protocol; it is dropped whole."""


class IPFSFailed(GeoError):
    """A node of IPFS could not do what was asked; the text is its own."""


class UnknownToPeer(PeerRefused):
    """A node does not know what it was asked for: a site, or, of another
    release, the call itself."""


class VectorNotCached(PeerRefused):
    """A node does not remember the vector on which a request builds."""


class SiteRetired(PeerRefused):
    """The site was released; it must bootstrap before it takes part again."""


class PlacementForbidden(GeoError):
    """Placement keeps an image's bits at sites that this is not."""


class ReplicaRequired(GeoError):
    """A copy of an image may not be evicted; the text says why."""


class ImageDataUnavailable(GeoError):
    """No reachable node has the bytes that a read needs."""


class FetchedByOtherNode(ImageDataUnavailable):
    """Another node of this site fetches the image first."""


class FetchDeferred(ImageDataUnavailable):
    """Another image comes first, by the same link."""


class HomeUnreachable(GeoError):
    """An image's home site, which must agree to a write, is cut off."""
