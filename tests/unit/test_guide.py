# SPDX-License-Identifier: Apache-2.0
"""Every row of the guide's failure table names a test, and every test that a
document names exists.
"""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_every_failure_table_row_names_an_existing_test():
    guide = (ROOT / 'doc/source/operator/failures.rst').read_text()
    table = guide.partition('When something breaks\n')[2].partition(
        'The tests are in'
    )[0]
    lines = table.split('   * - ')[2:]
    assert len(lines) > 25
    for line in lines:
        references = re.findall(r'``([\w/]+\.py)``\s+``(\w+)``', line)
        assert references, line
        for file, name in references:
            assert f'def {name}(' in (ROOT / 'tests' / file).read_text(), name


def test_every_documented_test_exists():
    defined = set(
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
    assert not named - defined
