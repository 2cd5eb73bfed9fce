# SPDX-License-Identifier: Apache-2.0
"""Metadata that is only read: the sources of a migration, an export.

Nothing is written or made there: no table, no identity of a site, no united
siblings. What can't be read is remembered, so that its reader can say so.
"""

import logging
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend, Trait
from glance_geo.core.records.record import Context
from glance_geo.db.backends import open_engine
from glance_geo.db.records.vectors import RecordVectors

LOG = logging.getLogger(__name__)


class _NoWriter:
    """Stands where writes would get their dots; knows the site's name for
    those that are there, '' if there are none."""

    def __init__(self, engine: MetadataBackend, site: str):
        self.numbered = Trait.SIBLINGS not in engine.traits
        entry = engine.get(f'local/{site}/identity')
        self.incarnation = (
            '' if entry is None else entry.values[0].decode().partition(' ')[0]
        )

    def refresh(self) -> None:
        pass


class EngineReader(RecordVectors):
    """The records of an engine, to read."""

    def _make_writer(self, fence_dir: str | None) -> Any:
        return _NoWriter(self.engine, self.site)

    def vector(self) -> Context:
        seen = super().vector()
        seen.pop('', None)
        return seen


def open_reader(url: str, site: str) -> EngineReader:
    """Open the records at a URL, to read.

    :raises ConfigurationInvalid: there are none
    """
    reader = EngineReader(open_engine(url, read_only=True), site)
    if (
        not reader.incarnation
        and not url.startswith('sqlite')
        and next(reader.everything(), None) is None
    ):
        reader.engine.close()
        raise errors.ConfigurationInvalid(
            f'{url.rpartition("@")[2]} holds no metadata of glance_geo'
        )
    return reader
