# SPDX-License-Identifier: Apache-2.0
"""There are no import cycles between modules or packages, even through imports
for type annotations or inside functions.
"""

import ast
import functools
import graphlib
from pathlib import Path

import pytest

import glance_geo

ROOT = Path(glance_geo.__file__).parent


def name_of(path: Path) -> str:
    parts = path.relative_to(ROOT.parent).with_suffix('').parts
    return '.'.join(part for part in parts if part != '__init__')


MODULES = {name_of(path): path for path in ROOT.rglob('*.py')}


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


@pytest.mark.parametrize('depth', [2, 3, 9])
def test_there_are_no_import_cycles(depth):
    """The depths cover top-level packages, subpackages and modules."""

    def truncate(module: str) -> str:
        return '.'.join(module.split('.')[:depth])

    graph: dict[str, set[str]] = {}
    for module in MODULES:
        imported = {truncate(other) for other in imports(module)}
        graph.setdefault(truncate(module), set()).update(
            imported - {truncate(module)}
        )
    graphlib.TopologicalSorter(graph).prepare()
