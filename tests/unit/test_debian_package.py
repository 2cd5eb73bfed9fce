# SPDX-License-Identifier: Apache-2.0
"""The Debian package provides everything in ``requirements.txt``."""

import re

from tests.support.documents import ROOT

DEBIAN = ROOT / 'deploy' / 'debian'


def requirements(path):
    return set(re.findall(r'^\w\S*', path.read_text(), re.M))


def test_each_requirement_is_bundled_or_comes_from_debian():
    needed = requirements(ROOT / 'requirements.txt')
    bundled = requirements(DEBIAN / 'bundled.txt')
    assert bundled < needed
    control = (DEBIAN / 'glance-geo.control').read_text()
    rest = {
        re.split('[<>=]', requirement)[0].lower()
        for requirement in needed - bundled
    }
    assert not rest - set(re.findall(r'python3-([\w.-]+)', control))
