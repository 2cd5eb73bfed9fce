# SPDX-License-Identifier: Apache-2.0
"""The tables, plots and inputs of ``tools/bench``."""

import re
import shutil

import zstandard
from benchlib import plots
from benchlib.sample_images import SubstitutedFile
from benchlib.samples import CENTRAL, GEO, Results, Sample

from tests import ROOT

RESULTS = ROOT / 'doc/source/results'


def test_a_cell_has_the_median_and_the_range():
    results = Results(
        {},
        [
            *(Sample('a', GEO, 'Time, s', 'raw', x) for x in (9.04, 1.5, 2)),
            Sample('a', CENTRAL, 'Size, MB', '', 1234.4),
        ],
    )
    rows = [re.split('  +', line) for line in results.table().splitlines()]
    assert rows[1][1:] == [CENTRAL, GEO]
    assert rows[3:5] == [
        ['Time, s: raw', 'n/a', '2 (1.5–9)'],
        ['Size, MB', '1,234', 'n/a'],
    ]


def test_the_committed_plots_can_be_redrawn(tmp_path):
    for path in RESULTS.glob('*.json'):
        shutil.copy(path, tmp_path)
    drawn = {path.name for path in plots.write(tmp_path)}
    assert drawn == {path.name for path in RESULTS.glob('*.svg')}


def test_disguised_image_differs_but_compresses_equally(tmp_path):
    data = (b'a line of text\n' * 9 + bytes(100)) * 3000
    path = tmp_path / 'x.raw'
    path.write_bytes(data)

    def disguised(seed):
        source = SubstitutedFile(path, seed)
        try:
            return b''.join(iter(lambda: source.read(10_000), b''))
        finally:
            source.close()

    one, other = disguised('a'), disguised('b')
    assert one == disguised('a')
    assert len({data, one, other}) == 3
    assert one.count(0) == data.count(0)
    sizes = [
        len(zstandard.compress(content)) for content in (data, one, other)
    ]
    assert max(sizes) < 1.1 * min(sizes)
