# SPDX-License-Identifier: Apache-2.0
"""The definitions that Glance ships."""

from pathlib import Path

import glance
import pytest

from glance_geo.db.migration import metadef_files


@pytest.fixture(scope='module')
def documents():
    import sys

    for root in (Path(sys.prefix), Path(glance.__file__).parents[1]):
        directory = root / 'etc' / 'glance' / 'metadefs'
        if directory.is_dir():
            return metadef_files.read(directory)
    pytest.skip('Glance was installed without its metadata definitions')
