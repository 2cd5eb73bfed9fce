# SPDX-License-Identifier: Apache-2.0
"""Loads Glance metadata definitions (metadefs) from JSON files."""

import dataclasses
from pathlib import Path
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
    make_step_counter,
)
from glance_geo.db.migration import metadef_files
from glance_geo.replication.cluster import membership


@dataclasses.dataclass(frozen=True)
class MetadefLoadResult:
    """The result of loading Glance metadata definitions.

    :ivar namespaces: number of namespaces that the files define
    :ivar created: number of those namespaces that did not exist before
    """

    namespaces: int
    created: int


def read(directory: Path) -> list[dict[str, Any]]:
    """Return the metadata definitions in the ``*.json`` files of a directory.

    :param directory: a directory, or a single file
    :raises ConfigurationInvalid: there are no such files, or one is malformed
    """
    try:
        documents = metadef_files.read(directory)
    except (OSError, ValueError) as error:
        raise errors.ConfigurationInvalid(str(error)) from error
    if not documents:
        raise errors.ConfigurationInvalid(
            f'directory {directory} contains no *.json files with metadata '
            'definitions'
        )
    return documents


def load(
    data_api: Any,
    documents: list[dict[str, Any]],
    progress: ProgressReporter = ignore_progress,
) -> MetadefLoadResult:
    """Create the metadata definition namespaces that do not exist yet.

    Existing namespaces are not modified, so this is safe to run again.

    :param data_api: Glance's data API
    :param documents: the parsed contents of Glance's metadata definition JSON
        files
    :raises PeerRefused: this is an edge site, which cannot sign definitions
        that belong to no site
    """
    membership.require_core(data_api.records, 'load metadata definitions')
    step = make_step_counter('namespaces', len(documents), progress)
    created = metadef_files.load(data_api, documents, lambda name: step())
    return MetadefLoadResult(len(documents), created)


def unload(data_api: Any, context: Any) -> None:
    """Delete all metadata definition namespaces. Resource types are kept.

    :param data_api: Glance's data API
    :param context: the request context of an administrator
    :raises PeerRefused: this is an edge site
    """
    membership.require_core(data_api.records, 'unload metadata definitions')
    metadef_files.unload(data_api, context)
