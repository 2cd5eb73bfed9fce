# SPDX-License-Identifier: Apache-2.0
"""The product and the tools have no import cycles between modules or packages,
even through imports for type annotations or inside functions.
"""

import ast
import functools
import graphlib
from pathlib import Path

import pytest

import glance_geo
from tests import ROOT

TOOLS = ROOT / 'tools'
PACKAGES = [
    Path(glance_geo.__file__).parent,
    *(path.parent for path in TOOLS.glob('*/__init__.py')),
]


def name_of(path: Path, package: Path) -> str:
    parts = path.relative_to(package.parent).with_suffix('').parts
    return '.'.join(part for part in parts if part != '__init__')


MODULES = {
    name_of(path, package): path
    for package in PACKAGES
    for path in package.rglob('*.py')
}


@functools.cache
def imports(module: str) -> set[str]:
    """Return the modules that a module imports anywhere in its source."""
    imported = set()
    for node in ast.walk(ast.parse(MODULES[module].read_text())):
        if isinstance(node, ast.ImportFrom) and node.module:
            for alias in node.names:
                qualified = f'{node.module}.{alias.name}'
                imported.add(
                    qualified if qualified in MODULES else node.module
                )
        elif isinstance(node, ast.Import):
            imported |= {alias.name for alias in node.names}
    return imported & set(MODULES) - {module}


@pytest.mark.parametrize('depth', [1, 2, 3, 9])
def test_there_are_no_import_cycles(depth):
    """The depths cover packages, two levels of subpackages, and modules."""

    def truncate(module: str) -> str:
        return '.'.join(module.split('.')[:depth])

    graph: dict[str, set[str]] = {}
    for module in MODULES:
        imported = {truncate(other) for other in imports(module)}
        graph.setdefault(truncate(module), set()).update(
            imported - {truncate(module)}
        )
    graphlib.TopologicalSorter(graph).prepare()
