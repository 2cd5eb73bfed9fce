# SPDX-License-Identifier: Apache-2.0
"""Metadata definitions from files."""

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


@dataclasses.dataclass(frozen=True)
class Loaded:
    """Number of definitions that were loaded.

    :ivar namespaces: how many the files define
    :ivar created: how many of them were not there before
    """

    namespaces: int
    created: int


def read(folder: Path) -> list[dict[str, Any]]:
    """Return the definitions in the ``*.json`` files of a folder.

    :raises ConfigurationInvalid: there are none, or one is malformed
    """
    try:
        documents = metadef_files.read(folder)
    except (OSError, ValueError) as error:
        raise errors.ConfigurationInvalid(str(error)) from error
    if not documents:
        raise errors.ConfigurationInvalid(f'{folder} holds no *.json files')
    return documents


def load(
    data_api: Any,
    documents: list[dict[str, Any]],
    progress: ProgressReporter = ignore_progress,
) -> Loaded:
    """Create the namespaces that do not exist yet; may be repeated."""
    step = make_step_counter('namespaces', len(documents), progress)
    created = metadef_files.load(data_api, documents, lambda name: step())
    return Loaded(len(documents), created)
