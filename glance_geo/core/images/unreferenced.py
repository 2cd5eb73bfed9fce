# SPDX-License-Identifier: Apache-2.0
"""Decides which of a store's references to image data can be removed, so that
the data can be garbage-collected.
"""

from collections.abc import Collection, Iterable
from typing import TypeVar

COPY = 'copy'
"""The nonce of a reference that keeps a replica downloaded from another node.
"""

Content = TypeVar('Content')


def obsolete_references(
    references: Iterable[tuple[Content, str]],
    listed: Collection[tuple[Content, str]],
    requested: Collection[tuple[Content, str]],
    deleted: bool,
) -> list[tuple[Content, str]]:
    """Return those of a store's references to an image's data that can be
    removed.

    A reference is not removed merely because the record does not list its
    location: the location may be about to be added, or the record may have
    been restored from an older backup. In addition, the image must be deleted,
    or the deletion of the reference must have been requested.

    :param references: (manifest name or CID, nonce) of each reference in the
        store
    :param listed: the same for each location in the image's record; a
        downloaded replica is kept while any location has its content
    :param requested: the references whose deletion was requested
    :param deleted: every image with this ID is permanently deleted
    """
    contents = {content for content, _ in listed}
    requested_contents = {content for content, _ in requested}
    return [
        (content, nonce)
        for content, nonce in references
        if (content, nonce) not in listed
        and not (nonce == COPY and content in contents)
        and (
            deleted
            or (content, nonce) in requested
            or (nonce == COPY and content in requested_contents)
        )
    ]
