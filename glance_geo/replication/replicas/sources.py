# SPDX-License-Identifier: Apache-2.0
"""Decides whether this site may read an image, and from which peers."""

from glance_geo.core import decisions, errors, user_messages
from glance_geo.core.images.image_info import (
    ImageInfo,
    chunk_project,
    find_by_manifest,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.replication.replicas.source_finder import SourceFinder
from glance_geo.replication.rpc.peer_client import PeerClient


class SourceResolver:
    """Looks up read permission and download sources by image ID and manifest.

    Every method raises ImageDataUnavailable if the current image record does
    not list the manifest.

    :param site_wide: whether chunks are deduplicated across all projects
    """

    def __init__(
        self,
        site: str,
        records: RecordReader,
        finder: SourceFinder,
        site_wide: bool,
    ):
        self._site = site
        self._records = records
        self._finder = finder
        self._site_wide = site_wide

    def _find_image(self, image: str, manifest: bytes) -> ImageInfo:
        image_info = find_by_manifest(self._records.images_of(image), manifest)
        if image_info is None:
            raise errors.ImageDataUnavailable(
                f'the record of image {image} at site {self._site} does not '
                'list the requested data',
                'the image record does not list the requested data',
            )
        return image_info

    def permit(self, image: str, manifest: bytes) -> str:
        """Check that this site may store an image; return its chunks' project.

        :returns: the project within which the image's chunks are stored and
            deduplicated; '' if they are shared by all projects
        :raises PlacementForbidden: the placement policy excludes this site
        """
        image_info = self._find_image(image, manifest)
        decision = decisions.decide(
            self._records, image_info, self._site, include_prefetch=False
        )
        if not decision.allowed:
            raise user_messages.read_forbidden_error(
                image, self._site, decision.reason
            )
        return chunk_project(image_info, self._site_wide)

    def tenant(self, image: str, manifest: bytes) -> str:
        """Return the project that owns an image, or '' for a public image.

        The owner of a private image is returned even if the site deduplicates
        chunks across all projects.
        """
        return chunk_project(
            self._find_image(image, manifest), site_wide=False
        )

    def order(self, image: str, manifest: bytes) -> list[PeerClient]:
        """Return the peers that may have an image's data, best source
        first.
        """
        return self._finder.order(self._find_image(image, manifest), manifest)

    def candidates(self, image: str, manifest: bytes) -> list[Candidate]:
        """Return the nodes that may have an image's data, best source first.

        Each candidate has a rank that shows whether the node is at this site
        or is expected to have the complete image.
        """
        return self._finder.candidates(
            self._find_image(image, manifest), manifest
        )
