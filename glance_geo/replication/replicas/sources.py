# SPDX-License-Identifier: Apache-2.0
"""Whether an image may be read here, and whom its bits are asked of."""

from glance_geo.core import decisions, errors, user_messages
from glance_geo.core.images.image_info import (
    ImageInfo,
    chunk_project,
    find_by_manifest,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.replication.replicas.source_finder import Holders
from glance_geo.replication.rpc.peer_client import PeerClient


class Sources:
    """Answers by what the records say now.

    Each method raises BitsUnavailable if the image lists no such data.

    :param site_wide: whether all projects share chunks
    """

    def __init__(
        self, site: str, log: RecordReader, holders: Holders, site_wide: bool
    ):
        self._site = site
        self._log = log
        self._holders = holders
        self._site_wide = site_wide

    def _bits(self, image: str, manifest: bytes) -> ImageInfo:
        bits = find_by_manifest(self._log.images_of(image), manifest)
        if bits is None:
            raise errors.ImageDataUnavailable(
                f'image {image} lists no such data at site {self._site}',
                'it lists no such data',
            )
        return bits

    def permit(self, image: str, manifest: bytes) -> str:
        """Return the project among whose chunks an image's are kept.

        :raises BitsElsewhere: placement refuses the image to this site
        """
        bits = self._bits(image, manifest)
        decision = decisions.decide(
            self._log, bits, self._site, include_prefetch=False
        )
        if not decision.allowed:
            raise user_messages.read_forbidden_error(
                image, self._site, decision.reason
            )
        return chunk_project(bits, self._site_wide)

    def tenant(self, image: str, manifest: bytes) -> str:
        """Return the project whose image it is, however chunks are shared; ''
        for a public one."""
        return chunk_project(self._bits(image, manifest), site_wide=False)

    def order(self, image: str, manifest: bytes) -> list[PeerClient]:
        """Return the peers that may have an image's bits, best first."""
        return self._holders.order(self._bits(image, manifest), manifest)

    def candidates(self, image: str, manifest: bytes) -> list[Candidate]:
        """Return the same, and how much each has."""
        return self._holders.candidates(self._bits(image, manifest), manifest)
