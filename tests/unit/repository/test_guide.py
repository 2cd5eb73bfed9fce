# SPDX-License-Identifier: Apache-2.0
"""The operators' pages quote real error messages, and name no tests."""

import ast
import re

from tests import ROOT
from tests.support.manual import documents

MANUAL = ROOT / 'doc' / 'source'
PAGES_ABOUT_TESTS = {'faults', 'glance-tests', 'guarantees'}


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
