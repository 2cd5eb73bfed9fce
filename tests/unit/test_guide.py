# SPDX-License-Identifier: Apache-2.0
"""Each line of the guide's table "When something breaks" names its test, and
whatever test a document names is there."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_every_line_of_what_breaks_names_a_test_that_is_there():
    guide = (ROOT / 'doc/source/operator/failures.rst').read_text()
    table = guide.partition('When something breaks\n')[2].partition(
        'The tests are in'
    )[0]
    lines = table.split('   * - ')[2:]
    assert len(lines) > 25
    for line in lines:
        found = re.findall(r'``([\w/]+\.py)``\s+``(\w+)``', line)
        assert found, line
        for file, name in found:
            assert f'def {name}(' in (ROOT / 'tests' / file).read_text(), name


def test_every_test_that_a_document_names_is_there():
    there = set(
        re.findall(
            r'def (test_\w+)\(',
            ''.join(
                path.read_text() for path in (ROOT / 'tests').rglob('*.py')
            ),
        )
    )
    named = {
        name
        for path in (ROOT / 'doc').rglob('*.rst')
        if path.name != 'glance-tests.rst'  # it names Glance's own
        for name in re.findall(r'``(test_\w+)``', path.read_text())
    }
    assert len(named) > 60
    assert not named - there
