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
    """Select the references to an image's data that a store can remove.

    A reference is a store entry that protects the data of one upload or
    downloaded replica from garbage collection. It is obsolete if the image has
    no location for it, and either the image is deleted or the removal of the
    reference was requested. A missing location alone is not enough: the
    location may be about to be added, or the image's record may have been
    restored from an older backup.

    :param references: the store's references, each as (manifest hash or IPFS
        CID, nonce that identifies the upload)
    :param listed: the same pair for each location in the image's record; a
        downloaded replica is kept while any location has its content
    :param requested: the references whose removal was requested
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
