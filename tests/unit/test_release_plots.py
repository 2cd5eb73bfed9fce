# SPDX-License-Identifier: Apache-2.0
"""The plots of the results page can be redrawn from the committed data."""

import re
import shutil
from pathlib import Path

import pytest
from geolab.processes import LabError
from studylib.evaluation import release_plots

RESULTS = Path(__file__).resolve().parents[2] / 'doc/source/results'


@pytest.fixture
def measurements(tmp_path):
    return shutil.copytree(
        RESULTS, tmp_path / 'results', ignore=shutil.ignore_patterns('*.svg')
    )


def test_every_plot_on_the_page_is_drawn(measurements):
    release_plots.write(measurements)
    page = RESULTS.with_suffix('.rst').read_text()
    assert {path.name for path in measurements.glob('*.svg')} == set(
        re.findall(r'image:: results/(\S+)', page)
    )


def test_missing_measurements_name_the_command(measurements):
    shutil.rmtree(measurements / 'slow')
    with pytest.raises(LabError, match='run "make results"'):
        release_plots.write(measurements)
