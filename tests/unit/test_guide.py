# SPDX-License-Identifier: Apache-2.0
"""The tests and the error messages that the manual names exist."""

import ast
import re

from tests.support import documents
from tests.support.documents import ROOT

MANUAL = ROOT / 'doc' / 'source'
PAGES_ABOUT_TESTS = {'faults', 'glance-tests', 'histories', 'test-map'}


def test_every_listed_failure_names_an_existing_test():
    page = (MANUAL / 'test-map.rst').read_text()
    listing = page.partition('\nFailures\n')[2].split('\n\n')[2]
    failures = re.split(r'\n(?=\S)', listing)
    assert len(failures) > 25
    for failure in failures:
        references = re.findall(r'``([\w/]+\.py)``\s+``(\w+)``', failure)
        assert references, failure
        for file, name in references:
            assert f'def {name}(' in (ROOT / 'tests' / file).read_text(), name


def test_only_pages_about_tests_name_tests():
    pages = [*MANUAL.glob('*.rst'), *documents.CHAPTERS.glob('*.rst')]
    assert {
        page.stem for page in pages if re.search(r'\btest_', page.read_text())
    } <= PAGES_ABOUT_TESTS


def string_literals(node):
    """Yield the strings under a syntax tree node, except for docstrings."""
    match node:
        case ast.Expr(ast.Constant()):
            pass
        case ast.Constant(str(text)):
            yield text
        case ast.JoinedStr(parts):
            yield ''.join(
                part.value if isinstance(part, ast.Constant) else '{}'
                for part in parts
            )
        case _:
            for child in ast.iter_child_nodes(node):
                yield from string_literals(child)


def test_troubleshooting_quotes_messages_of_the_code():
    code = '\n'.join(
        text
        for path in (ROOT / 'glance_geo').rglob('*.py')
        for text in string_literals(ast.parse(path.read_text()))
    )
    patterns = [
        re.escape(line.strip('… ')).replace('…', '.+')
        for block in documents.blocks(documents.CHAPTERS / 'failures.rst')
        if block.language == 'text'
        for line in block.text.splitlines()
        if line
    ]
    assert len(patterns) > 25
    assert [each for each in patterns if not re.search(each, code)] == []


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
