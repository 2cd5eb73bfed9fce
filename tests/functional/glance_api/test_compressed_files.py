# SPDX-License-Identifier: Apache-2.0
"""Compressed files are deduplicated only if they are decompressed first."""

import gzip
import lzma

import pytest
import zstandard

from tests.support.image_data.disk_images import text_of
from tests.support.sites.labs import Client, serve

pytestmark = pytest.mark.real_servers

COMPRESSORS = {'gzip': gzip, 'xz': lzma, 'zstd': zstandard}
OLD = text_of(2_000_000)
# A small insertion at the start, which leaves the rest of the disk unchanged.
NEW = OLD[:1000] + text_of(5000, seed=2) + OLD[1000:]


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(
        tmp_path_factory.mktemp('lab'),
        ['paris'],
        extra=[
            '[image_import_opts]',
            'image_import_plugins = [image_decompression]',
        ],
    )


def add_both(lab, project, compress, is_import):
    """Add two versions; return the second one's data, and its disk usage as
    a fraction of the first one's.
    """
    client = Client(lab, 'paris', f'alice:{project}:member')
    directory, sizes = lab.directory / 'paris' / 'chunks', []

    def used():
        return sum(path.stat().st_size for path in directory.rglob('*.pack'))

    for data in (OLD, NEW):
        before = used()
        if is_import:
            image = client.staged(compress(data))
            client.import_into(image, ['geo'])
        else:
            image = client.create(data=compress(data))
        sizes.append(used() - before)
    return client.read(image).content, sizes[1] / sizes[0]


@pytest.mark.parametrize('name', COMPRESSORS)
def test_an_uploaded_archive_shares_no_data_with_its_update(lab, name):
    compress = COMPRESSORS[name].compress
    _, fraction = add_both(lab, f'upload-{name}', compress, False)
    assert fraction > 0.9


@pytest.mark.parametrize('name', COMPRESSORS)
def test_glances_plugin_decompresses_only_gzip(lab, name):
    compress = COMPRESSORS[name].compress
    data, fraction = add_both(lab, f'import-{name}', compress, True)
    assert (data == NEW) == (fraction < 0.2) == (name == 'gzip')
