# SPDX-License-Identifier: Apache-2.0
"""Every file that states the version of the release agrees with setup.cfg."""

import re

import pytest
from packaging.version import Version

from tests import ROOT


def version_in(name, pattern):
    text = re.search(pattern, (ROOT / name).read_text(), re.M)[1]
    return Version(text.replace('~', ''))  # Debian writes 1.0rc1 as 1.0~rc1.


@pytest.mark.parametrize(
    ('name', 'pattern'),
    [
        ('client/pyproject.toml', r'^version = "(.+)"'),
        ('compute/pyproject.toml', r'^version = "(.+)"'),
        ('compute/glance_geo_boot/cli.py', r"^ +'(\d+\.\d+\..+)',$"),
        ('deploy/debian/changelog', r'^glance-geo \((.+)\)'),
        ('doc/source/release-notes.rst', r'^(\d\S+).*\n==='),
    ],
)
def test_versions_agree(name, pattern):
    expected = version_in('setup.cfg', r'^version = (.+)')
    assert version_in(name, pattern) == expected
