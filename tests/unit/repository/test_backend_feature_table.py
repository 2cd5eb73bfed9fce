# SPDX-License-Identifier: Apache-2.0
"""The manual's table of features by backend is the one that is tested."""

import re

from tests import ROOT
from tests.support.manual import backend_features

SUITE = ROOT / 'tests/functional/backends/test_backend_features.py'


def test_the_published_table_is_current():
    assert (
        backend_features.PUBLISHED.read_text() == backend_features.render()
    ), 'run: python -m tests.support.manual.backend_features'


def test_every_feature_has_one_test():
    tested = re.findall(r'^def test_(\w+)\(', SUITE.read_text(), re.MULTILINE)
    assert sorted(tested) == sorted(backend_features.FEATURES)
