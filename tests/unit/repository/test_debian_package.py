# SPDX-License-Identifier: Apache-2.0
"""The Debian package provides everything in ``requirements.txt`` and in the
pip extras.
"""

import configparser
import re

from packaging.requirements import Requirement

from tests import ROOT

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


def extras():
    config = configparser.ConfigParser()
    config.read(ROOT / 'setup.cfg')
    section = config['options.extras_require']
    return {name: text.split() for name, text in section.items()}


def test_each_driver_is_bundled_or_comes_from_debian():
    bundled = dict(
        line.split('==')
        for line in requirements(DEBIAN / 'bundled-drivers.txt')
    )
    control = (DEBIAN / 'glance-geo.control').read_text()
    depends = re.search(r'^Depends:(.*\n)( .*\n)*', control, re.M)[0]
    for lines in extras().values():
        for driver in map(Requirement, lines):
            if driver.name in bundled:
                assert bundled[driver.name] in driver.specifier
            else:
                name = driver.name.removesuffix('-binary').lower()
                assert f'python3-{name}' in depends


def test_make_venv_installs_the_redis_driver():
    tools = requirements(ROOT / 'tools' / 'requirements.txt')
    assert set(extras()['redis']) <= tools
